// Recent decisions: the traces that the nodes keep, and their replay.

import { ADMIN, CUSTOMERS, READ, call, may } from "../lib/api.js";
import { entityLink } from "../lib/catalog.js";
import { badge, facts, go, h, hint, link, named, notice, p, table } from "../lib/dom.js";
import { emptyReason, time } from "../lib/format.js";
import { propose } from "../studio/editor.js";
import { NO_CHANNEL } from "./why.js";
import { action, missingNodes, output, region, roleHint } from "../lib/widgets.js";

/** @param {Api["ListedTrace"]} trace */
const wentWrong = ({ empty, degraded, budgetLimited }) => (empty && empty !== "holdout") || degraded || budgetLimited;

/** Returns the question that Why? asks about the same customer and place. @param {Api["ListedTrace"]} trace */
const question = ({ customerId, channel, decisionFlowKey, placements, activities }) => ({
  customer: customerId,
  channel: channel ?? NO_CHANNEL,
  flow: decisionFlowKey,
  placement: placements[0],
  activity: activities[0],
  traced: true,
});

/** @type {(view: View, onlyTrouble: boolean) => Promise<Child>} */
async function list({ signal }, onlyTrouble) {
  const { items, unreachableNodes } = await call("get", "/api/v1/traces", { signal });
  const rows = items
    .filter((trace) => !onlyTrouble || wentWrong(trace))
    .map((trace) => [
      link(h("time", { datetime: trace.decidedAt }, time(trace.decidedAt, "medium")), "traces", { id: trace.id }),
      link(named(trace.customerId), "customers", question(trace)),
      named([trace.channel, ...trace.placements, ...trace.activities].filter(Boolean).join(", ") || "–"),
      [
        trace.offers.map((name, index) => [index > 0 && " · ", named(name ?? "(deleted)")]),
        trace.empty && [" ", badge(trace.empty === "holdout" ? "" : "warn", `empty: ${emptyReason(trace.empty)}`)],
        trace.budgetLimited && [" ", badge("warn", "a budget had no unit")],
        trace.degraded && [" ", badge("bad", "degraded")],
      ],
    ]);
  return [
    missingNodes(unreachableNodes),
    rows.length
      ? table("Recent decisions", ["Time", "Customer", "Place", "Answer"], rows)
      : p(items.length ? `None of the last ${items.length} went wrong.` : "No decision was recorded yet."),
  ];
}

/**
 * Says which share of the decisions is traced, and offers to turn tracing on.
 * @type {(view: View, out: HTMLElement) => Promise<Child>}
 */
async function setting({ signal }, out) {
  const { tracePercent } = await call("get", "/api/v1/settings", { signal });
  if (tracePercent > 0) return hint(`Proffer keeps ${tracePercent}% of all decisions in full. These are the newest.`);
  const turnOn = () => propose("Trace 1% of decisions", [{ kind: "settings", set: { tracePercent: 1 } }], () => go("traces"));
  return notice(
    "warn",
    p("Tracing is off. A trace holds the customer's profile, and stays in a node's memory."),
    p(action("Trace 1% of decisions", ADMIN, out, turnOn)),
    roleHint("Turning it on", [ADMIN]),
  );
}

/** @type {(view: View, id: string) => Promise<Child>} */
async function one(view, id) {
  const { trace, customerId, decidedAt } = await call("get", "/api/v1/traces/{id}", { id, signal: view.signal });
  view.name(`Decision for ${customerId}`);
  const out = output();
  const replay = async () => {
    const { same, offers, difference } = await call("post", "/api/v1/replay", { body: { trace } });
    return notice(
      same ? "good" : "bad",
      h("p", { class: "lead" }, same ? "The replay gives the same answer." : "The replay differs."),
      facts([["Offers", offers.length ? offers.map((offer) => h("div", {}, entityLink(view, "offers", offer))) : "none"]]),
      difference && p(`At ${difference.path}: recorded ${difference.recorded}, replayed ${difference.replayed}.`),
    );
  };
  return [
    facts([
      ["Customer", link(named(customerId), "customers", { customer: customerId, traced: true })],
      ["Decided on", time(decidedAt, "long")],
    ]),
    p("A replay decides again, with the profile and the catalog of that moment."),
    action("Replay", READ, out, replay, { class: "primary" }),
    roleHint("A replay", [READ]),
    out,
  ];
}

/** @type {ConsoleScreen} */
export const traces = {
  path: "traces",
  title: "Recent decisions",
  needs: [CUSTOMERS],
  render(view) {
    const id = view.params.get("id");
    if (id)
      return h(
        "div",
        { class: "card" },
        region(view, () => one(view, id)),
      );
    const [onlyTrouble, out] = [view.params.has("trouble"), output()];
    const share = may(READ) && region(view, () => setting(view, out));
    return [
      h(
        "div",
        { class: "card" },
        share,
        out,
        p(link(onlyTrouble ? "Show all" : "Show only empty or degraded answers", "traces", { trouble: !onlyTrouble || undefined })),
        region(view, () => list(view, onlyTrouble), 5_000),
      ),
    ];
  },
};
