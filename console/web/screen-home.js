// The landing page: a question to ask, and what needs attention.

import { MONITOR, READ, call, may } from "./api.js";
import { badge, card, field, form, go, h, hint, link, named, p, row, submit, table } from "./dom.js";
import { forecastSentence, number, stageName, wholePercent } from "./format.js";
import { clusterSummary } from "./screen-cluster.js";
import { channelField, missingNodes, offerField, offerLink, region, roleHint } from "./widgets.js";

/** @type {Record<Api["TroubleKind"], [import("./dom.js").Tone, string]>} */
const KINDS = {
  stopped: ["bad", "Stopped"],
  budgetSpent: ["bad", "Budget spent"],
  budgetEarly: ["warn", "Budget ends early"],
  neverQualifies: ["warn", "Nobody qualifies"],
  budgetLate: ["warn", "Budget ends late"],
  neverChosen: ["", "Never chosen"],
};

/** @param {Api["Trouble"]} trouble */
function explain({ budget, reason, offerId }) {
  if (budget) return forecastSentence(budget);
  if (reason)
    return [
      "Active, and not proposed in the last day. Main reason, in ",
      wholePercent(reason.share),
      `: ${stageName(reason.stage)} (`,
      named(reason.detail),
      ").",
    ];
  return ["Somebody has stopped it. ", link("Lift the stop", "stop", { id: offerId })];
}

/** @param {View} view */
async function troubles({ signal }) {
  const { items, total, unreachableNodes } = await call("get", "/api/v1/troubles", { signal });
  const rows = items.map((trouble) => [badge(...KINDS[trouble.kind]), offerLink(trouble), explain(trouble)]);
  return [
    missingNodes(unreachableNodes),
    total ? table("Offers that need attention", ["Trouble", "Offer", "What is wrong"], rows) : p("No offer needs attention."),
    total > items.length && hint(`These are the first ${items.length} of ${number(total)}.`),
  ];
}

/** @param {View} view */
async function question(view) {
  const { items } = await call("get", "/api/v1/channels", { query: { limit: 1000 }, signal: view.signal });
  return form(
    (values) => go("why", values),
    row(field("Customer id", h("input", { name: "customer", required: true })), offerField(view, "Offer"), channelField(items), submit("Why?")),
  );
}

/** @type {ConsoleScreen} */
export const home = {
  path: "",
  title: "Overview",
  needs: [],
  render: (view) => [
    may(READ) &&
      card(
        "Why does a customer not get an offer?",
        region(view, () => question(view)),
      ),
    card("Offers that need attention", roleHint("This list", [READ]) ?? region(view, () => troubles(view), 15_000)),
    card(
      "Cluster",
      roleHint("The state of the nodes", [MONITOR]) ??
        region(
          view,
          async () => {
            return [clusterSummary(await call("get", "/cluster/status", { signal: view.signal })), p(link("See the nodes", "cluster"))];
          },
          5_000,
        ),
    ),
  ],
};

/** Returns an offer and a customer of this tenant, to try the console with. @param {View} view */
async function examples({ signal }) {
  const [found, traces] = await Promise.all([
    call("get", "/api/v1/troubles", { query: { limit: 1 }, signal }),
    call("get", "/api/v1/traces", { signal }).catch(() => null),
  ]);
  const [offer] = (await call("get", "/api/v1/offer-search", { query: { limit: 1 }, signal })).items;
  const trace = traces?.items[0];
  return { troubled: found.items[0]?.offerId ?? offer?.id, offer: offer?.id, customer: trace?.customerId ?? "member-1", channel: trace?.channel };
}

/** @type {ConsoleScreen} */
export const demo = {
  path: "demo",
  title: "Three things to try",
  needs: [READ],
  render: (view) => [
    region(view, async () => {
      const { troubled, offer, customer, channel } = await examples(view);
      return h(
        "div",
        { class: "columns" },
        card(
          "1. Ask why",
          p("See what one customer gets, and what removed each other offer. Then change their age and ask again."),
          p(link("Ask about a customer", "why", { customer, channel })),
        ),
        card(
          "2. Watch an offer run",
          p("See how often it wins, why it loses, and when its budget runs out."),
          p(link("Open an offer", "offers", { id: troubled })),
        ),
        card(
          "3. Stop it",
          p("The price is wrong? One button stops the offer on every node, and you get a receipt."),
          p(link("Stop an offer", "stop", { id: offer })),
        ),
      );
    }),
    home.render(view),
  ],
};
