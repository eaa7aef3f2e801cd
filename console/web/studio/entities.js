// The list and the form of any kind of entity. Both come from the kind's schema.

import { ADMIN, DRAFT, READ, may } from "../lib/api.js";
import { PAGE_MAX, entityLink, kindOf, listPage, referenceOf, tagOf, variantsOf } from "../lib/catalog.js";

import { empty, h, hint, link, linkButton, named, show } from "../lib/dom.js";
import { capitalized, label, time } from "../lib/format.js";
import { filteredList, sortableTable } from "../lib/list.js";
import { blankOf, objectFields, titleOf } from "../lib/schema-form.js";
import { output, region } from "../lib/widgets.js";
import { unpublishedNote } from "./changes.js";
import { POOLS, poolControls, poolUse } from "./codes.js";
import { blankContent, contentFields } from "./content.js";
import { editor, proposeButton } from "./editor.js";
import { MODELS, blankTrees, importButton, modelConfig } from "./models.js";
import { ruleSentence, scopeText, statusBadge } from "./words.js";

/** @typedef {import("../lib/list.js").Column<Entity>} Column */

/** @type {Options} */
const STATUSES = [
  ["", "All but archived"],
  ["active", "Active"],
  ["draft", "Draft"],
  ["paused", "Paused"],
  ["archived", "Archived"],
];

/** The kinds whose new entities change no decision until something refers to them. They are saved without review. */
const INERT_KINDS = ["categories", "sub-categories", "channels", "placements", "collections", "schemas", "behavioral-metrics", "algorithm-models"];

/** The nouns that are shorter on screen than in the API. @type {Record<string, string>} */
const NOUNS = { "qualification-rules": "rule", "behavioral-metrics": "metric", "algorithm-models": "model", "decision-flows": "flow" };

/** The labels of members that could be misread, by kind. @type {Record<string, Record<string, string>>} */
const TITLES = { "contact-policies": { start: "Allowed from", end: "Allowed until" } };

/** @param {string} kind */
const nounOf = (kind) => NOUNS[kind] ?? kindOf(kind).noun;

/** Returns the primary button of a list, if the user may draft. @param {string} kind */
export const newButton = (kind) => may(DRAFT) && linkButton(`+ New ${nounOf(kind).replace(/\b\w/g, capitalized)}`, kind, { new: true }, "primary");

/**
 * Returns the entities of a kind, newest first, with search and a filter.
 * @param {View} view
 * @param {string} kind
 * @param {string | undefined} purpose Explains the kind in an empty list.
 * @param {(items: Entity[]) => Promise<Child> | Child} draw
 */
export const entityList = (view, kind, purpose, draw) => [
  region(view, () => unpublishedNote(view)),
  filteredList(view, kind, STATUSES, async ({ text, status }) => {
    const { items, nextCursor } = await listPage(view, kind, { text, status });
    const shown = items.filter((entity) => status || entity.status !== "archived").toReversed();
    const more =
      nextCursor && hint(`This list and its sorting cover only the oldest ${PAGE_MAX.toLocaleString("en")} matches. Search to find the others.`);
    if (shown.length) return [more, await draw(shown)];
    if (text || status || more) return [more, empty("Nothing matches", hint("Change the search or the status."))];
    return empty(
      `No ${nounOf(kind)} yet`,
      hint(purpose?.replaceAll("`", "")),
      may(DRAFT) && link(`Create the first ${nounOf(kind)}`, kind, { new: true }),
    );
  }),
];

/** Returns the columns that a kind's schema suggests: its type, key, scope and required references. @type {(view: View, kind: string) => Column[]} */
export function columnsOf(view, kind) {
  const variants = variantsOf(kindOf(kind).schema);
  const [{ properties = {}, required = [] }] = variants;
  const tag =
    variants.length > 1 ? tagOf(variants[0]) : ["channelType", "entityType", "aggregation", "mode", "kind"].find((name) => name in properties);
  /** @type {(title: string, text: (entity: Entity) => string) => Column} */
  const plain = (title, text) => ({ title, sort: text, cell: (entity) => named(text(entity)) });
  /** @type {(name: string) => Column[]} */
  const linked = (name) => {
    const reference = referenceOf(name);
    return reference ? [{ title: titleOf(name, properties[name]), cell: (entity) => entityLink(view, reference.kind, entity[name]) }] : [];
  };
  /** @type {(Column | false | undefined | "")[]} */
  const columns = [
    { title: "Name", sort: ({ name }) => name, cell: ({ id, name }) => link(named(name), kind, { id }) },
    { title: "Status", sort: ({ status }) => status, cell: statusBadge },
    kind === "qualification-rules" ? plain("Test", ruleSentence) : tag && plain("Type", (entity) => label(entity[tag] ?? "–")),
    "key" in properties && plain("Key", ({ key }) => key ?? ""),
    kind === POOLS && plain("Code", ({ code }) => code ?? "Personal"),
    "scope" in properties && { title: "Applies to", cell: (entity) => scopeText(view, entity) },
    ...required.flatMap(linked),
    { title: "Last change", sort: ({ updatedAt }) => updatedAt, cell: ({ updatedAt }) => h("time", {}, time(updatedAt)) },
  ];
  return columns.flatMap((column) => column || []);
}

/**
 * Returns the buttons that pause, resume, archive or delete an entity. Each leads to the review page.
 * @type {(kind: string, entity: Entity, out: HTMLElement) => Child}
 */
export function lifecycleButtons(kind, entity, out) {
  const { status } = entity;
  const setStatus = (/** @type {string} */ verb, /** @type {string} */ next) => proposeButton(verb, kind, entity, { set: { status: next } }, out);
  return [
    status === "active" && setStatus("Pause", "paused"),
    (status === "paused" || (status === "archived" && kind !== "offers")) && setStatus("Resume", "active"),
    status !== "archived" && setStatus("Archive", "archived"),
    (status !== "active" || /categories$/.test(kind)) && proposeButton("Delete", kind, entity, { delete: true }, out),
  ];
}

/**
 * Names the page after a form's entity, and adds the entity's buttons.
 * @type {(view: View, part: import("./draft.js").Part, out: HTMLElement) => void}
 */
export function showHeading(view, { kind, base, value }, out) {
  view.name(base?.name ?? value.name ?? `New ${nounOf(kind)}`, base && statusBadge(base));
  view.actions(base?.revision ? lifecycleButtons(kind, base, out) : null);
}

/** Returns the button that saves a form of one entity. @type {import("./editor.js").Form["buttons"]} */
export function saveButtons({ main }, { saveButton }) {
  return !main.base && INERT_KINDS.includes(main.kind) ? saveButton("Save", { isHarmless: true }, true) : saveButton("Review changes", {}, true);
}

/** @type {(view: View, kind: string) => Child} */
function entityPage(view, kind) {
  const [{ schema }, out, above] = [kindOf(kind), output(), h("div")];
  const isCreative = kind === "creatives";
  /** @type {import("./editor.js").Form["draw"]} */
  const draw = ({ main }) => {
    showHeading(view, main, out);
    const { cursor } = main;
    /** @type {import("../lib/schema-form.js").FormContext["custom"]} */
    const custom = isCreative
      ? { content: () => contentFields(cursor) }
      : kind === MODELS
        ? { config: modelConfig(view, main) }
        : kind === POOLS
          ? poolControls(view, main)
          : {};
    if (kind === POOLS && main.base?.revision && !above.firstChild) show(above, poolUse(view, main.base));
    const without = [isCreative ? "contentType" : "generation", ...(may(ADMIN) ? [] : ["approvalExempt"])];
    return h("div", { class: "card" }, objectFields({ view, custom, titles: TITLES[kind] }, schema, cursor, { without }));
  };
  const preset = () => (isCreative ? { status: "active", ...blankContent() } : kind === MODELS && view.params.has("import") && blankTrees());
  const blank = () => /** @type {[Json]} */ ([{ ...blankOf(schema), ...preset() }]);
  return [out, above, region(view, () => editor(view, { kind, blank, draw, buttons: saveButtons }))];
}

/** Returns the screen of a kind of entity. @type {(kind: string, title: string) => ConsoleScreen} */
export const entityScreen = (kind, title) => ({
  path: kind,
  title,
  needs: [READ],
  render(view) {
    if (view.params.has("id") || view.params.has("new")) return entityPage(view, kind);
    view.actions(kind === MODELS && importButton(), newButton(kind));
    return entityList(view, kind, kindOf(kind).schema.description, (items) => sortableTable(title, columnsOf(view, kind), items));
  },
});
