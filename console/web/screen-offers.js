// Offers in delivery: how often one is proposed, why it is not, and how long its budgets last.

import { READ, WRITE, call, may } from "./api.js";
import { againstPlan, burnUp, columns, shareBar } from "./charts.js";
import { badge, card, field, figures, form, go, h, hint, href, link, named, notice, p, row, submit, table } from "./dom.js";
import { count, factor, forecastSentence, number, stageName, time, wholePercent, parseNumber, WHOLE_PATTERN } from "./format.js";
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

/** @type {(budget: Api["Forecast"], reserved: number, pacing?: Api["AccountPacing"] | null) => Child} */
const budgetCard = (budget, reserved, pacing) =>
  card(
    budget.unit === "money" ? "Budget of money" : ["Budget of ", named(budget.unit), "s"],
    notice(
      TONES[budget.pace],
      p(forecastSentence(budget)),
      pacing && p(`It is paced. The plan allows ${number(pacing.planned)} by now, and a unit is worth ${factor(pacing.unitWorth)} of score.`),
      reserved > 0 && p(`Reserved for propositions without an outcome: ${number(reserved)} more. Nobody else gets those until they expire.`),
    ),
    pacing ? againstPlan(pacing, budget) : burnUp(budget),
    hint(
      pacing ? "Solid: reserved and spent. Dotted: the plan." : "Solid: the average pace so far. Dashed: the forecast. Dotted: an even plan.",
      " This is the cap ",
      h("code", {}, budget.key),
      ".",
    ),
  );

/** @type {(view: View, id: string, window: typeof WINDOWS[number]) => Promise<Child>} */
async function delivery({ signal }, id, window) {
  const [answer, { accounts }] = await Promise.all([
    call("get", "/api/v1/offers/{id}/delivery", { id, signal }),
    call("get", "/api/v1/offers/{id}/budget", { id, signal }),
  ]);
  const reserved = (/** @type {string} */ cap) => accounts.filter(({ key }) => key === cap).reduce((sum, account) => sum + account.reserved, 0);
  const pacing = (/** @type {string} */ cap) => accounts.find((account) => account.key === cap && account.pacing)?.pacing;
  return [
    missingNodes(answer.unreachableNodes),
    card(`Why it wins or loses, in the last ${window}`, shares(answer[window])),
    h(
      "div",
      { class: "columns" },
      answer.budgets.map((budget) => budgetCard(budget, reserved(budget.key), pacing(budget.key))),
      card(
        "Propositions",
        p(answer.lastProposedAt ? `Last proposed on ${time(answer.lastProposedAt, "medium")}.` : "No running node has proposed it in the last week."),
        columns(answer[window].series),
        hint("The columns are estimates from the sample."),
      ),
    ),
  ];
}

/**
 * Returns a field for each limit that the offer has over all customers, or for a first one. Each comes with the change that a new value makes.
 * @param {Api["Offer"]} offer The changes are made to it.
 * @returns {{label: string, value: number | null, isMoney?: boolean, help?: string, set: (limit: number) => void}[]}
 */
function limitsOf({ budget, caps }) {
  /** @type {ReturnType<typeof limitsOf>} */
  const limits = caps
    .filter(({ scope }) => scope === "global")
    .map((cap) => {
      const per = typeof cap.per === "object" ? `in ${cap.per.hours} hours` : cap.per === "lifetime" ? "in all" : `a ${cap.per}`;
      return { label: `Most ${cap.countOn}s ${per}`, value: cap.limit, set: (limit) => (cap.limit = limit) };
    });
  if (budget.maxDailyBudget != null) {
    limits.push({ label: "Most money a day", value: budget.maxDailyBudget, isMoney: true, set: (limit) => (budget.maxDailyBudget = limit) });
  }
  if (budget.maxImpressions != null || !limits.length) {
    const help = budget.maxImpressions == null ? "A new limit counts from now on." : undefined;
    limits.push({ label: "Most impressions in all", value: budget.maxImpressions, help, set: (limit) => (budget.maxImpressions = limit) });
  }
  return limits;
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
  const save = (/** @type {Record<string, string>} */ values) => {
    const changed = structuredClone(offer);
    limitsOf(changed).forEach(({ set }, index) => values[index] && set(parseNumber(values[index])));
    perform(out, () => put({ priority: Number(values.priority), budget: changed.budget, caps: changed.caps }, "Saved."));
  };
  // A number field would read 1.000 as one.
  const limitFields = limitsOf(offer).map(({ label, value, isMoney, help }, name) => {
    const [pattern, title] = isMoney
      ? [`${WHOLE_PATTERN}([.][0-9]{1,2})?`, "For example 1,000.50 or 1000.50"]
      : [WHOLE_PATTERN, "A whole number, for example 5,000 or 5000"];
    return field(label, h("input", { name, value, pattern, title, required: value != null, placeholder: "No limit", disabled: !may(WRITE) }), help);
  });
  const disabled = !may(WRITE);
  return [
    offerHeading(offer),
    form(
      save,
      row(
        field("Priority", h("input", { name: "priority", type: "number", min: 0, max: 100, required: true, value: offer.priority, disabled })),
        limitFields,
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
    let reloadFigures = async () => {};
    const loadFigures = (/** @type {() => Promise<void>} */ reload) => {
      reloadFigures = reload;
      return delivery(view, id, window);
    };
    const tab = (/** @type {string} */ own) =>
      h("a", { href: href("offers", { id, window: own }), "aria-current": own === window && "true" }, `Last ${own}`);
    return [
      h(
        "section",
        { class: "card" },
        region(view, (reload) => controls(view, id, out, () => reload().then(reloadFigures))),
        out,
      ),
      h("nav", { class: "row", "aria-label": "Time" }, WINDOWS.map(tab)),
      region(view, loadFigures, 5_000),
    ];
  },
};
