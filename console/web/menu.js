// The screens of the Studio, and their places in the menu.

import { customers } from "./data/customers.js";
import { traces } from "./data/traces.js";
import { upload } from "./data/upload.js";
import { budgets } from "./insights/budgets.js";
import { dashboard, demo } from "./insights/dashboard.js";
import { experiments } from "./insights/experiments.js";
import { reports } from "./insights/reports.js";
import { kinds } from "./lib/catalog.js";
import { label } from "./lib/format.js";
import { cluster } from "./settings/cluster.js";
import { explorer } from "./settings/explorer.js";
import { general } from "./settings/general.js";
import { apiKeys } from "./settings/keys.js";
import { changes } from "./studio/changes.js";
import { entityScreen } from "./studio/entities.js";
import { flows } from "./studio/flows.js";
import { categories, subCategories } from "./studio/hierarchy.js";
import { offers } from "./studio/offers.js";

/**
 * @typedef {object} Entry
 * @property {string} icon
 * @property {ConsoleScreen[]} tabs The first one gives the entry its title and its link.
 * @property {ConsoleScreen[]} [pages] Screens that only links lead to.
 */

/** @type {(icon: string, ...tabs: ConsoleScreen[]) => Entry} */
const entry = (icon, ...tabs) => ({ icon, tabs });

/** @type {[group: string, entries: Entry[]][]} */
const MENU = [
  ["", [{ ...entry("home", dashboard), pages: [demo] }]],
  [
    "Catalog",
    [
      entry("tag", offers, entityScreen("collections", "Collections")),
      { ...entry("tree", categories), pages: [subCategories] },
      entry("picture", entityScreen("creatives", "Creatives")),
      entry("gift", entityScreen("code-pools", "Code pools")),
      entry("filter", entityScreen("qualification-rules", "Rules"), entityScreen("guardrails", "Guardrails")),
      entry("shield", entityScreen("contact-policies", "Contact policies")),
      entry("send", entityScreen("channels", "Channels"), entityScreen("placements", "Placements"), entityScreen("activities", "Activities")),
      entry("flow", flows),
      entry("check", changes),
    ],
  ],
  ["Insights", [entry("bars", reports), entry("flask", experiments), entry("banknotes", budgets)]],
  [
    "Data",
    [
      entry("person", customers, traces, upload),
      entry("table", entityScreen("schemas", "Schemas")),
      entry("pulse", entityScreen("behavioral-metrics", "Metrics")),
      entry("cube", entityScreen("algorithm-models", "Models")),
    ],
  ],
  [
    "Settings",
    [entry("sliders", general), entry("window", entityScreen("sites", "Sites")), entry("key", apiKeys, explorer), entry("servers", cluster)],
  ],
];

/** @param {Entry} entry */
export const screensOf = ({ tabs, pages = [] }) => [...tabs, ...pages];

/** Returns the menu. A kind of entity that has no place in it appears under "More". @returns {typeof MENU} */
export function menu() {
  const placed = MENU.flatMap(([, entries]) => entries.flatMap(screensOf)).map(({ path }) => path);
  const others = [...kinds.keys()]
    .filter((kind) => !placed.includes(kind))
    .map((kind) => entry("cube", entityScreen(kind, label(kind.replaceAll("-", " ")))));
  return others.length ? [...MENU, ["More", others]] : MENU;
}
