// The delivery of one offer: why it wins or loses, and how long its budgets last.

import { call } from "../lib/api.js";
import { budgetChart, shareBar } from "../lib/charts.js";
import { card, field, h, hint, named, notice, p, row, select, show, table } from "../lib/dom.js";
import { capitalized, count, factor, forecastSentence, number, stageName, time, unitOf, wholePercent } from "../lib/format.js";
import { missingNodes, region } from "../lib/widgets.js";
import { PACES } from "./budgets.js";

/** @param {Api["DeliveryWindow"]} window */
function shares({ sample, decisions, proposed, reasons, since }) {
  if (!sample || !since) return hint("No channel has asked for offers in this time.");
  const rows = reasons.map(({ stage, detail, share }) => [stageName(stage), named(capitalized(detail)), [wholePercent(share), " ", shareBar(share)]]);
  const won = [
    h("b", {}, "Proposed"),
    "The offer was in the answer",
    [wholePercent(proposed / decisions), " ", shareBar(proposed / decisions, "good")],
  ];
  return [
    table("Why the offer wins or loses", ["Result", "Reason", "#Share of decisions"], [won, ...rows]),
    hint(`${sample < decisions ? "Estimated from a sample of" : "Based on all"} ${count(sample, "decision")} since ${time(since)}.`),
  ];
}

/** @type {(budget: Api["Forecast"], accounts: Api["Account"][]) => Child} */
function budgetPanel(budget, accounts) {
  const own = accounts.filter(({ key }) => key === budget.key);
  const [reserved, pacing] = [own.reduce((sum, account) => sum + account.reserved, 0), own.find((account) => account.pacing)?.pacing];
  const unit = unitOf(budget);
  return [
    h("h3", {}, `Budget of ${unit}`),
    notice(
      PACES[budget.pace][0],
      p(forecastSentence(budget)),
      pacing && p(`It is paced. The plan allows ${number(pacing.planned)} by now, and a unit is worth ${factor(pacing.unitWorth)} of score.`),
      reserved > 0 &&
        p(`${number(reserved)} more are reserved for ${unit === "redemptions" ? "carts" : "customers who have not seen the offer yet"}.`),
    ),
    budgetChart(budget, capitalized(unit), pacing),
  ];
}

/**
 * Returns the section of an offer's page that explains its delivery. A spent budget is also named in `alerts`.
 * @type {(view: View, id: string, alerts: HTMLElement) => HTMLElement}
 */
export function delivery(view, id, alerts) {
  const { signal } = view;
  const window = select(
    "window",
    [
      ["hour", "Last hour"],
      ["day", "Last day"],
      ["week", "Last week"],
    ],
    "day",
  );
  const load = async (/** @type {() => Promise<void>} */ reload) => {
    window.onchange = () => reload();
    const [answer, { accounts }] = await Promise.all([
      call("get", "/api/v1/offers/{id}/delivery", { id, signal }),
      call("get", "/api/v1/offers/{id}/budget", { id, signal }),
    ]);
    show(
      alerts,
      answer.budgets.filter(({ pace }) => pace === "spent").map((budget) => notice("warn", p(`A budget is spent. ${forecastSentence(budget)}`))),
    );
    return [
      missingNodes(answer.unreachableNodes),
      shares(answer[/** @type {"hour" | "day" | "week"} */ (window.value)]),
      answer.lastProposedAt && hint(`Last proposed on ${time(answer.lastProposedAt, "medium")}.`),
      answer.budgets.map((budget) => budgetPanel(budget, accounts)),
    ];
  };
  return card("Delivery", row(field("Why it wins or loses", window)), region(view, load, 10_000));
}
