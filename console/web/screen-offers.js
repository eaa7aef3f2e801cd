// Offers in delivery: how often one is proposed, why it is not, and how long its budgets last.

import { READ, WRITE, call, may } from "./api.js";
import { burnUp, columns, shareBar } from "./charts.js";
import { badge, card, field, figures, form, go, h, hint, href, link, named, notice, p, row, submit, table } from "./dom.js";
import { count, forecastSentence, number, stageName, time, wholePercent } from "./format.js";
import { action, missingNodes, offerField, offerHeading, output, perform, region, roleHint, statusBadge } from "./widgets.js";

const WINDOWS = /** @type {const} */ (["hour", "day", "week"]);

/** @type {Record<Api["Pace"], import("./dom.js").Tone>} */
const TONES = { spent: "bad", early: "warn", late: "warn", fine: "good", unknown: "" };

/** Returns a search whose results link to the screen `path`. @type {(view: View, path: string) => HTMLElement} */
export function offerSearch(view, path) {
  const text = view.params.get("offer");
  return card(
    "Find an offer",
    form((values) => go(path, values), row(offerField(view, "Offer", text), submit("Find"))),
    region(view, async () => {
      const { items, total } = await call("get", "/api/v1/offer-search", { query: { text, limit: 100 }, signal: view.signal });
      const rows = items.map((offer) => [
        link(named(offer.name), path, { id: offer.id }),
        statusBadge(offer),
        h("code", { class: "soft" }, offer.id),
      ]);
      if (!total) return p(text ? "No offer has such a name." : "There is no offer yet.");
      return [
        table("Offers", ["Offer", "Status", "Id"], rows),
        total > items.length && hint(`These are ${items.length} of ${number(total)}. Type more of the name.`),
      ];
    }),
  );
}

/** @param {Api["DeliveryWindow"]} window */
function shares({ sample, decisions, candidate, proposed, reasons, since }) {
  if (!sample || !since) return p("No sampled decision in this time knew the offer.");
  const rows = reasons.map((reason) => [
    [stageName(reason.stage), reason.isCandidate || [" ", badge("", "no candidate")]],
    named(reason.detail),
    wholePercent(reason.share),
    shareBar(reason.share),
  ]);
  const won = [h("b", {}, "Proposed"), "", wholePercent(proposed / decisions), shareBar(proposed / decisions, "good")];
  return [
    figures([
      ["Decisions", number(decisions)],
      ["As a candidate", number(candidate)],
      ["Proposed", number(proposed)],
    ]),
    table("Results by share", ["Result", "Reason", "#Share", "Of all decisions"], [won, ...rows]),
    hint(sample < decisions ? `Estimated from a sample of ${count(sample, "decision")}` : "Counted", ` since ${time(since)}.`),
  ];
}

/** @param {Api["Forecast"]} budget */
const budgetCard = (budget) =>
  card(
    budget.unit === "money" ? "Budget of money" : ["Budget of ", named(budget.unit), "s"],
    notice(TONES[budget.pace], p(forecastSentence(budget))),
    burnUp(budget),
    hint("Solid: the average pace so far. Dashed: the forecast. Dotted: an even plan. This is the cap ", h("code", {}, budget.key), "."),
  );

/** @type {(view: View, id: string, window: typeof WINDOWS[number]) => Promise<Child>} */
async function delivery({ signal }, id, window) {
  const answer = await call("get", "/api/v1/offers/{id}/delivery", { id, signal });
  return [
    missingNodes(answer.unreachableNodes),
    card(`Why it wins or loses, in the last ${window}`, shares(answer[window])),
    h(
      "div",
      { class: "columns" },
      answer.budgets.map(budgetCard),
      card(
        "Propositions",
        p(answer.lastProposedAt ? `Last proposed on ${time(answer.lastProposedAt, "medium")}.` : "No running node has proposed it in the last week."),
        columns(answer[window].series),
        hint("The columns are estimates from the sample."),
      ),
    ),
  ];
}

/** Returns the offer's name, status and controls. @type {(view: View, id: string, out: HTMLElement, reload: () => Promise<void>) => Promise<Child>} */
async function controls({ signal }, id, out, reload) {
  const offer = await call("get", "/api/v1/offers/{id}", { id, signal });
  /** The write is refused if somebody else has changed the offer meanwhile. @type {(body: object, done: string) => Promise<Child>} */
  const put = async (body, done) => {
    const headers = { "If-Match": `"${offer.revision}"` };
    const changed = await call("put", "/api/v1/offers/{id}", { id: offer.id, query: { wait: "all" }, headers, body }).finally(reload);
    return notice(
      "good",
      p(`${done} It is in force on every node.`),
      changed.warnings?.map((warning) => p(warning)),
    );
  };
  const save = (/** @type {Record<string, string>} */ { priority, limit }) =>
    perform(out, () => put({ priority: Number(priority), budget: { ...offer.budget, maxImpressions: limit ? Number(limit) : null } }, "Saved."));
  const disabled = !may(WRITE);
  return [
    offerHeading(offer),
    form(
      save,
      row(
        field("Priority", h("input", { name: "priority", type: "number", min: 0, max: 100, required: true, value: offer.priority, disabled })),
        field(
          "Most impressions in all",
          h("input", { name: "limit", type: "number", min: 0, value: offer.budget?.maxImpressions, placeholder: "No limit", disabled }),
        ),
        h("button", { disabled }, "Save"),
        offer.status === "active" && action("Pause", WRITE, out, () => put({ status: "paused" }, "Paused.")),
        offer.status === "paused" && action("Resume", WRITE, out, () => put({ status: "active" }, "Active again.")),
      ),
    ),
    roleHint("Changing an offer", [WRITE]),
    p(link(offer.emergencyExcluded ? "Lift the stop" : "Stop it", "stop", { id }), " · ", link("Ask about one customer", "why", { offer: offer.id })),
  ];
}

/** @type {ConsoleScreen} */
export const offers = {
  path: "offers",
  title: "Offers in delivery",
  needs: [READ],
  render(view) {
    const id = view.params.get("id");
    if (!id) return offerSearch(view, "offers");
    const window = WINDOWS.find((known) => known === view.params.get("window")) ?? "day";
    const out = output();
    const tab = (/** @type {string} */ own) =>
      h("a", { href: href("offers", { id, window: own }), "aria-current": own === window && "true" }, `Last ${own}`);
    return [
      h(
        "section",
        { class: "card" },
        region(view, (reload) => controls(view, id, out, reload)),
        out,
      ),
      h("nav", { class: "row", "aria-label": "Time" }, WINDOWS.map(tab)),
      region(view, () => delivery(view, id, window), 5_000),
    ];
  },
};
