// The dashboard: results, and what needs attention.

import { MONITOR, READ, call, may } from "../lib/api.js";
import { firstPage } from "../lib/catalog.js";
import { badge, card, h, hint, href, link, linkButton, named, p, table, tabs } from "../lib/dom.js";
import { forecastSentence, number, stageName, wholePercent } from "../lib/format.js";
import { missingNodes, offerLink, region, roleHint } from "../lib/widgets.js";
import { clusterSummary } from "../settings/cluster.js";
import { changeTable, waitingChanges } from "../studio/changes.js";
import { newButton } from "../studio/entities.js";
import { breakdown, lastDays, overview } from "./reports.js";

const PERIODS = [7, 14, 30];
const TOP_OFFERS = 5;

/** @type {Record<Api["TroubleKind"], [import("../lib/dom.js").Tone, string]>} */
const KINDS = {
  stopped: ["bad", "Excluded"],
  budgetSpent: ["bad", "Budget spent"],
  budgetEarly: ["warn", "Budget ends early"],
  neverQualifies: ["warn", "Nobody qualifies"],
  budgetLate: ["warn", "Budget ends late"],
  neverChosen: ["", "Never chosen"],
};

/** @param {Api["Trouble"]} trouble */
function explain({ budget, reason }) {
  if (budget) return forecastSentence(budget);
  if (!reason) return "Somebody has excluded it from all decisions.";
  return [
    `Active, but not proposed in the last day. Main reason, in ${wholePercent(reason.share)} of decisions: ${stageName(reason.stage)} (`,
    named(reason.detail),
    ").",
  ];
}

/** @param {View} view */
async function troubles({ signal }) {
  const { items, total, unreachableNodes, suspendedChangeSets, failingChangeSets } = await call("get", "/api/v1/troubles", { signal });
  const rows = [
    ...suspendedChangeSets.map(({ id, name, problem }) => [link(named(name), "changes", { id }), badge("bad", "Not published"), named(problem)]),
    ...failingChangeSets.map(({ id, name, problem }) => [link(named(name), "changes", { id }), badge("bad", "Schedule at risk"), named(problem)]),
    ...items.map((trouble) => [
      offerLink(trouble),
      trouble.reason?.stage === "creative" ? badge("warn", "No active creative") : badge(...KINDS[trouble.kind]),
      explain(trouble),
    ]),
  ];
  return [
    missingNodes(unreachableNodes),
    rows.length ? table("What needs attention", ["Name", "Problem", "Details"], rows) : hint("Nothing needs attention."),
    total > items.length && hint(`These are the first ${items.length} of ${number(total)}.`),
  ];
}

/** @param {View} view */
async function approvals({ signal }) {
  const items = await waitingChanges(signal);
  return items.length > 0 && card("Changes that are waiting", changeTable("Changes that are waiting", items));
}

/** Shows the state of the cluster only while a node is down or cannot work. @param {View} view */
async function outages({ signal }) {
  const status = await call("get", "/cluster/status", { signal });
  return (!status.isReady || status.nodes.some(({ isUp, canWrite }) => !isUp || !canWrite)) && clusterSummary(status);
}

/** @type {ConsoleScreen} */
export const dashboard = {
  path: "",
  title: "Dashboard",
  needs: [],
  render(view) {
    const down = may(MONITOR) && region(view, () => outages(view), 5_000);
    if (!may(READ))
      return [down, h("div", { class: "card" }, roleHint("The dashboard", [READ]), may(MONITOR) && p(link("Open the cluster", "cluster")))];
    const days = PERIODS.find((known) => String(known) === view.params.get("days")) ?? PERIODS[0];
    view.actions(newButton("offers"));
    return [
      down,
      tabs(
        "Period",
        PERIODS.map((own) => [`Last ${own} days`, href("", { days: own }), own === days]),
      ),
      card(
        "Results",
        region(view, () => overview(view, lastDays(days))),
      ),
      region(view, () => approvals(view), 15_000),
      card(
        "Needs attention",
        region(view, () => troubles(view), 15_000),
      ),
      card(
        "Top offers",
        region(view, () => breakdown(view, lastDays(days), ["offer"], TOP_OFFERS)),
        p(link("Open the full report", "reports", lastDays(days))),
      ),
    ];
  },
};

/** Returns the demo's first steps. Only the default data of `proffer demo` has a shop. @param {View} view */
async function welcomeCards(view) {
  const sites = await firstPage(view, "sites");
  const hasShop = sites.items.some(({ siteKey }) => siteKey === "demo-shop");

  /** @type {(title: string, text: string, action: Child) => Child} */
  const step = (title, text, action) => card(title, hint(text), p(action));
  return h(
    "div",
    { class: "columns welcome" },
    hasShop &&
      step(
        "Visit the shop",
        "See offers on a web page, reach their caps, and redeem a code.",
        h("a", { href: "/demo/shop", target: "_blank", class: "button" }, "Open the shop"),
      ),
    step(
      "Launch an offer",
      "Choose its audience, see how many customers qualify, and publish it.",
      linkButton("Create an offer", "offers", { new: true }),
    ),
    step("Review a change", "See what a colleague's change would do before you approve it.", linkButton("Open Changes", "changes")),
    step(
      "Ask why",
      "See what one customer gets, and what removed other offers.",
      linkButton("Ask about a customer", "customers", { customer: "member-1", channel: "web" }),
    ),
  );
}

/** @type {ConsoleScreen} */
export const demo = {
  path: "demo",
  title: "Welcome to the demo",
  needs: [READ],
  render: (view) => [region(view, () => welcomeCards(view)), dashboard.render(view)],
};
