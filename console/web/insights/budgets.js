// The budgets of all active offers.

import { READ, call } from "../lib/api.js";
import { PAGE_MAX } from "../lib/catalog.js";
import { shareBar } from "../lib/charts.js";
import { badge, empty, h, hint, link } from "../lib/dom.js";
import { capitalized, number, time, unitOf, wholePercent } from "../lib/format.js";
import { filteredList, sortableTable } from "../lib/list.js";
import { offerLink } from "../lib/widgets.js";

/** @type {Record<Api["Pace"], [import("../lib/dom.js").Tone, string]>} */
export const PACES = {
  spent: ["bad", "Spent"],
  early: ["warn", "Ends early"],
  late: ["warn", "Stays unused"],
  fine: ["good", "On track"],
  unknown: ["", "Too little data to forecast"],
};

/** @param {Api["BudgetForecast"]} entry */
export const shareSpent = ({ budget }) => (budget.limit ? budget.spent / budget.limit : 1);

/** @param {string | null} at */
const when = (at) => (at ? h("time", {}, time(at)) : "–");

/** @type {import("../lib/list.js").Column<Api["BudgetForecast"]>[]} */
const COLUMNS = [
  { title: "Offer", sort: ({ offerName }) => offerName, cell: offerLink },
  { title: "Status", sort: ({ budget }) => budget.pace, cell: ({ budget }) => badge(...PACES[budget.pace]) },
  { title: "Counts", cell: ({ budget }) => capitalized(unitOf(budget)) },
  { title: "#Used", sort: ({ budget }) => budget.spent, cell: ({ budget }) => number(budget.spent) },
  { title: "#Limit", sort: ({ budget }) => budget.limit, cell: ({ budget }) => number(budget.limit) },
  { title: "#Share", sort: shareSpent, cell: (entry) => [wholePercent(shareSpent(entry)), " ", shareBar(shareSpent(entry), "", 64)] },
  {
    title: "Runs out",
    sort: ({ budget }) => budget.runsOutAt,
    cell: ({ budget: { runsOutAt, until, pace } }) => when(pace === "unknown" || (until && runsOutAt && runsOutAt >= until) ? null : runsOutAt),
  },
];

/** @type {ConsoleScreen} */
export const budgets = {
  path: "budgets",
  title: "Budgets",
  needs: [READ],
  render: (view) =>
    filteredList(
      view,
      "budgets",
      [["", "All"], ...Object.entries(PACES).map(([pace, [, text]]) => /** @type {Options[0]} */ ([pace, text]))],
      async ({ text, status }) => {
        const { forecasts } = await call("get", "/api/v1/budgets", { query: { limit: PAGE_MAX }, signal: view.signal });
        const shown = forecasts.filter(
          ({ offerName, budget }) => offerName.toLowerCase().includes(text.toLowerCase()) && (!status || budget.pace === status),
        );
        return [
          shown.length
            ? sortableTable("Budgets", COLUMNS, shown)
            : empty("No budgets", hint("Give ", link("an active offer", "offers"), " a total limit or a daily budget to see it here.")),
          forecasts.length === PAGE_MAX && hint(`This list covers the ${number(PAGE_MAX)} budgets with the largest share used.`),
        ];
      },
    ),
};
