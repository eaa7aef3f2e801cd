// Last decisions: the traces that the nodes keep, and their replay.

import { CUSTOMERS, READ, call, may } from "./api.js";
import { badge, card, facts, h, hint, href, link, named, notice, p, table } from "./dom.js";
import { emptyReason, time } from "./format.js";
import { action, missingNodes, output, region, roleHint } from "./widgets.js";

const ADMIN = ["admin"];

/** @param {Api["ListedTrace"]} trace */
const wentWrong = ({ empty, degraded, budgetLimited }) => (empty && empty !== "holdout") || degraded || budgetLimited;

/** Returns the question that Why? asks about the same customer and place. @param {Api["ListedTrace"]} trace */
const question = ({ customerId, channel, decisionFlowKey, placements, activities }) => ({
  customer: customerId,
  channel,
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
      link(named(trace.customerId), "why", question(trace)),
      named([trace.channel, ...trace.placements, ...trace.activities].filter(Boolean).join(", ") || "–"),
      [
        trace.offers.map((name, index) => [index > 0 && " · ", named(name ?? "(deleted)")]),
        trace.empty && [" ", badge(trace.empty === "holdout" ? "" : "warn", `empty: ${emptyReason(trace.empty)}`)],
        trace.budgetLimited && [" ", badge("warn", "a budget had no unit")],
        trace.degraded && [" ", badge("bad", "degraded")],
      ],
      trace.node,
    ]);
  return [
    missingNodes(unreachableNodes),
    rows.length
      ? table("Last decisions", ["Time", "Customer", "Place", "Answer", "Node"], rows)
      : p(
          items.length
            ? `None of the last ${items.length} went wrong.`
            : "No node keeps a trace. They keep the share of decisions that the setting tracePercent names.",
        ),
  ];
}

/**
 * Says which share of the decisions is traced, and offers to turn tracing on.
 * @type {(view: View, out: HTMLElement, reload: () => Promise<void>) => Promise<Child>}
 */
async function setting({ signal }, out, reload) {
  const { tracePercent } = await call("get", "/api/v1/settings", { signal });
  if (tracePercent > 0) return hint(`The nodes trace ${tracePercent} % of all decisions. These are the newest.`);
  const turnOn = async () => {
    await call("put", "/api/v1/settings", { query: { wait: "all" }, body: { tracePercent: 1 } }).finally(reload);
    return notice("good", p("Tracing is on."));
  };
  return notice(
    "warn",
    p("Tracing is off. A trace holds the customer's profile, and stays in a node's memory."),
    p(action("Trace 1 % of decisions", ADMIN, out, turnOn)),
    roleHint("Turning it on", [ADMIN]),
  );
}

/** @type {(view: View, id: string) => Promise<Child>} */
async function one({ signal }, id) {
  const { trace, customerId, decidedAt, revision } = await call("get", "/api/v1/traces/{id}", { id, signal });
  const out = output();
  const replay = async () => {
    const { same, offers, difference, replayed } = await call("post", "/api/v1/replay", { body: { trace } });
    return notice(
      same ? "good" : "bad",
      h("p", { class: "lead" }, same ? "The replay gives the same bytes." : "The replay differs."),
      facts([
        ["Offers", offers.length ? offers.map((offer) => h("div", {}, link(offer, "offers", { id: offer }))) : "none"],
        ["Hash", h("code", {}, replayed)],
      ]),
      difference && p(`At ${difference.path}: recorded ${difference.recorded}, replayed ${difference.replayed}.`),
    );
  };
  return [
    facts([
      ["Customer", link(named(customerId), "why", { customer: customerId, traced: true })],
      ["Decided on", time(decidedAt, "long")],
      ["Catalog revision", revision],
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
  title: "Last decisions",
  needs: [CUSTOMERS],
  render(view) {
    const id = view.params.get("id");
    if (id)
      return card(
        ["Decision ", named(id)],
        region(view, () => one(view, id)),
        p(link("Back to the list", "traces")),
      );
    const [onlyTrouble, out] = [view.params.has("trouble"), output()];
    const share = may(READ) && region(view, (reload) => setting(view, out, reload));
    return [
      h(
        "nav",
        { class: "row", "aria-label": "Filter" },
        h("a", { href: href("traces"), "aria-current": !onlyTrouble && "true" }, "All"),
        h("a", { href: href("traces", { trouble: true }), "aria-current": onlyTrouble && "true" }, "Only empty or degraded"),
      ),
      h(
        "div",
        { class: "card" },
        share,
        out,
        region(view, () => list(view, onlyTrouble), 5_000),
      ),
    ];
  },
};
