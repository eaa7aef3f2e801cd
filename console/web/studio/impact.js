// What an unpublished change would do: to a sample of customers, to the next days, and to one customer.

import { CUSTOMERS, Problem, call, may, streamedReport } from "../lib/api.js";
import { findEntity, firstPage } from "../lib/catalog.js";
import { barTicks, chart, middleOf } from "../lib/charts.js";
import { readNumber } from "../lib/controls.js";
import { badge, card, field, form, h, hint, named, notice, p, row, select, table } from "../lib/dom.js";
import { count, day, localMoment, momentText, number, percent, plusDays, stageName, time, today } from "../lib/format.js";
import { output, perform, region, roleHint } from "../lib/widgets.js";
import { earlierSet } from "./editor.js";
import { isPaged } from "./review.js";
import { loadRouting } from "./routing.js";
import { scopesOf } from "./words.js";

const SAMPLE_CUSTOMERS = 1_000;
const FORECAST_DAYS = 7;
const MOVES_LISTED = 10;
/** The API predicts the effect of no more changes. */
const CHANGES_MAX = 100;

/**
 * @typedef {object} Trial The conditions under which a change is tried.
 * @property {Api["Change"][]} changes
 * @property {string[]} offerIds The offers that the change writes.
 * @property {() => import("./routing.js").Target["request"] & {decisionFlowKey?: string}} request
 * @property {() => string} at The time of the decisions, in the tenant's time zone.
 */

/** @param {number} difference */
const signed = (difference) =>
  difference ? badge(difference > 0 ? "good" : "bad", `${difference > 0 ? "+" : "−"}${number(Math.abs(difference))}`) : "–";

/** @type {(view: View, trial: Trial) => Promise<Child>} */
async function sampled({ signal }, { changes, request, at }) {
  const body = { profiles: { limit: SAMPLE_CUSTOMERS, request: { ...request(), at: at() } }, changes };
  /** @type {Api["Last"]} */
  const { decisions, changed, failed, offers } = await streamedReport("/api/v1/what-if", body, signal);
  if (!decisions)
    return hint(
      failed ? `All ${number(failed)} decisions failed. Try one customer below to see why.` : "There is no stored customer to try the change on.",
    );
  const moves = offers.filter(({ before, after }) => before !== after).slice(0, MOVES_LISTED);
  const rows = moves.map(({ offerName, before, after }) => [named(offerName), number(before), number(after), signed(after - before)]);
  return [
    h("p", { class: "lead" }, `${number(changed)} of ${count(decisions, "decision")} would change (${percent(changed / decisions)}).`),
    rows.length > 0 && table("Offers that win and lose", ["Offer", "#Now", "#With the change", "#Wins or loses"], rows),
    hint(
      `One decision for each of up to ${number(SAMPLE_CUSTOMERS)} stored customers`,
      `, as of ${momentText(at())}`,
      ". Limits over all customers are left out here; the forecast includes them.",
      failed > 0 && ` ${number(failed)} more failed.`,
    ),
  ];
}

/** @type {(view: View, trial: Trial, traffic: string) => Promise<Child>} */
async function forecast({ signal }, { changes, offerIds, request, at }, traffic) {
  const decisionsPerDay = traffic ? readNumber(traffic, true) : undefined;
  if (typeof decisionsPerDay === "string") throw new Error(decisionsPerDay);
  const body = {
    until: plusDays(localMoment(at()).date, FORECAST_DAYS),
    changes,
    decisionsPerDay,
    profiles: { limit: SAMPLE_CUSTOMERS, request: request() },
  };
  /** @type {Api["ForecastReport"]} */
  const { days, offers, assumptions } = await streamedReport("/api/v1/forecast", body, signal).catch((error) => {
    const lacksTraffic = !traffic && error instanceof Problem && error.document.errors?.[0]?.pointer === "/decisionsPerDay";
    throw lacksTraffic ? new Error("Yesterday's traffic is not known. Enter the requests per day.") : error;
  });
  const moved = offers
    .filter((offer) => offerIds.includes(offer.offerId) || offer.delivered !== offer.deliveredWithoutChanges)
    .slice(0, MOVES_LISTED);
  const main = moved.find(({ offerId }) => offerIds.includes(offerId));
  const rows = moved.map(({ offerName, delivered, deliveredWithoutChanges, exhaustedAt, lost: [loss] }) => [
    named(offerName),
    number(deliveredWithoutChanges),
    number(delivered),
    signed(delivered - deliveredWithoutChanges),
    exhaustedAt ? `Its budget runs out on ${time(exhaustedAt)}` : loss && !delivered ? `Held back by: ${stageName(loss.stage)}` : "",
  ]);
  /** @type {import("../lib/charts.js").Series["points"]} */
  const points = (main?.deliveredByDay ?? []).map((amount, index) => [
    middleOf(index, days.length),
    amount,
    `${day(days[index])}: ${number(amount)}`,
  ]);
  return [
    main &&
      chart(`Forecast of ${main.offerName}`, `Expected impressions of ${main.offerName}`, barTicks(days.map((date) => day(date, true))), [
        { name: "Forecast", kind: "bars", points },
      ]),
    rows.length
      ? table("Forecast", ["Offer", "#Without the change", "#With the change", "#Difference", "Note"], rows)
      : p("The change moves no offer."),
    hint(
      `An estimate through ${day(days.at(-1) ?? today())}, for ${count(assumptions.decisionsPerDay, "request")} a day. It assumes that every proposed offer is seen.`,
    ),
  ];
}

/** @type {(view: View, trial: Trial, customerId: string) => Promise<Child>} */
async function testCustomer({ signal }, { changes, request, at }, customerId) {
  const { meta } = await call("post", "/api/v1/simulate", { query: { trace: true }, body: { ...request(), customerId, at: at() }, signal });
  const [report, profile] = await Promise.all([
    call("post", "/api/v1/what-if", { body: { traces: [Object(meta.trace).record], changes }, signal }),
    call("get", "/api/v1/profiles/{customerId}", { id: customerId, signal }).catch(() => null),
  ]);
  const rows = report.offers.map(({ offerName, before, after }) => [
    named(offerName),
    before ? "Yes" : "No",
    badge(after === before ? "" : after ? "good" : "bad", after ? "Yes" : "No"),
  ]);
  const attributes = Object.entries(profile?.attributes ?? {}).map(([name, value]) => `${name}: ${value ?? "none"}`);
  return [
    profile
      ? hint(named([...attributes, `segments: ${profile.segments.join(", ") || "none"}`].join(" · ")))
      : notice("warn", p("No profile has this id. The answer is that for an unknown customer.")),
    rows.length
      ? table("Offers of the test customer", ["Offer", "Gets it now", "Gets it with the change"], rows)
      : p("This customer gets no offer, with or without the change."),
  ];
}

/**
 * Returns the choices of the request to try, set to a request that the change affects. The node routes that request like a real one.
 * @param {View} view
 * @param {Api["ChangeSetEffect"][]} effects
 * @param {string[]} concerned The ids of the entities that the change's content and rules apply to.
 */
async function requestChoices(view, effects, concerned) {
  const now = await loadRouting(view);
  const next = await loadRouting(view, effects);
  const changedFlows = now.flows.filter(({ id }) => effects.some((effect) => effect.id === id && effect.after));
  const affected = now.targets.filter(({ id, flowKeys }) => {
    const nextKey = next.targets.find((own) => own.id === id)?.flowKeys[0];
    return nextKey !== flowKeys[0] || changedFlows.some(({ key }) => flowKeys.includes(key));
  });
  const candidates = affected.length ? affected : now.targets;
  const usualId = concerned.find((id) => candidates.some((own) => own.id === id)) ?? candidates[0].id;
  const added = next.targets.filter(({ id }) => !now.targets.some((own) => own.id === id));
  const notes = added.map(({ title }) => hint(named(title), " is not live yet, so this preview leaves out its requests."));

  /** @type {Options} */
  const targets = now.targets.map(({ id, title }) => [id, title]);
  /** @type {Options} */
  const flows = changedFlows.filter((own) => own.decisionFlowVersion).map(({ key }) => [key, `Requests that name ${key}`]);
  const target = select("target", targets, usualId);
  const flow = select("flow", [["", "As routed"], ...flows]);
  const request = () => ({ ...now.targets[target.selectedIndex].request, decisionFlowKey: flow.value || undefined });
  return { target, flow, request, notes };
}

/** @type {(view: View, set: Api["StoredChangeSet"]) => Promise<Child>} */
async function cards(view, set) {
  const { changes, effects } = set;
  const earlier = await earlierSet(view, set.after);
  if (isPaged(set) || set.changeCount + (earlier?.changeCount ?? 0) > CHANGES_MAX)
    return card("Forecast", hint(`There is no prediction for more than ${CHANGES_MAX} items`, earlier && ", including the earlier change", "."));

  const written = (/** @type {string} */ kind) => (effects ?? []).filter((effect) => effect.kind === kind && effect.after);
  const current = async (/** @type {Api["ChangeSetEffect"]} */ { kind, id, before, after }) => ({
    ...(before ? await findEntity(view, kind, id ?? "") : {}),
    ...Object(after),
  });
  const [offer] = await Promise.all(written("offers").slice(0, 1).map(current));
  const offerIds = written("offers").map(({ id }) => id ?? "");
  const creatives = [
    ...written("creatives").map(({ after }) => Object(after)),
    ...(await firstPage(view, "creatives")).items.filter(({ offerId }) => offerIds.includes(offerId)),
  ];
  const scopes = (await Promise.all([...written("contact-policies"), ...written("qualification-rules")].map(current))).flatMap(scopesOf);
  const concerned = [...scopes.map(({ scopeId }) => scopeId), ...creatives.map(({ channelId }) => channelId)];
  const { target, flow, request, notes } = await requestChoices(view, effects ?? [], concerned);
  // An offer that starts later is tried on its first day.
  const [now, start] = [localMoment(Date.now() + 60_000), localMoment(offer?.schedule?.startDate ?? "")];
  const usualTime = [`${now.date}T${now.time}`, `${start.date}T${start.time || (start.date > now.date ? "12:00" : "")}`]
    .filter((text) => /^\d/.test(text))
    .toSorted()
    .at(-1);
  const at = h("input", { type: "datetime-local", value: usualTime });
  /** @type {Trial} */
  const trial = {
    changes: [...(earlier?.changes ?? []), ...(changes ?? [])],
    offerIds,
    request,
    at: () => `${at.value || usualTime}:00`,
  };
  const [forecastOut, customerOut] = [output(), output()];
  const sample = region(view, (reload) => {
    for (const input of [target, flow, at]) input.onchange = () => reload();
    return sampled(view, trial);
  });
  return [
    earlier && hint("These predictions compare today with the result of both ", named(earlier.name), " and this change."),
    card("Which offers win and lose", row(field("Requests for", target), flow.length > 1 && field("Flow", flow), field("Time", at)), notes, sample),
    card(
      "Forecast",
      form(
        ({ traffic }) => perform(forecastOut, () => forecast(view, trial, traffic.trim()), true),
        row(
          field("Requests per day", h("input", { name: "traffic", inputmode: "numeric", placeholder: "As yesterday" })),
          h("button", {}, "Run the forecast"),
        ),
      ),
      forecastOut,
    ),
    card(
      "Test customer",
      form(
        ({ customer }) => perform(customerOut, () => testCustomer(view, trial, customer.trim()), true),
        row(field("Customer ID", h("input", { name: "customer", required: true })), h("button", {}, "Try")),
      ),
      customerOut,
    ),
  ];
}

/** Returns an offer's limits over all customers, by the keys of their accounts. @type {(offer: Json) => Map<string, number | null>} */
function limitsOf({ budget, caps = [] }) {
  const keyOf = (/** @type {Json} */ { key, scope, per, countOn, placementId }) =>
    key ?? [scope, per.hours ? `${per.hours}h` : per, countOn, placementId].filter(Boolean).join("-");
  return new Map([
    ["budget.maxImpressions", budget?.maxImpressions],
    ["budget.maxDailyBudget", budget?.maxDailyBudget],
    ...caps.map((/** @type {Json} */ cap) => [keyOf(cap), cap.limit]),
  ]);
}

/**
 * Warns if a set lowers a limit to what is used already, which stops the offer.
 * @type {(view: View, set: Api["StoredChangeSet"]) => Promise<Child>}
 */
export function spentLimits(view, { effects }) {
  const { signal } = view;
  const warn = async (/** @type {Api["ChangeSetEffect"]} */ { id, name, before, after }) => {
    // A follow-up may change an offer that is not live yet.
    if (!(await findEntity(view, "offers", id ?? ""))) return null;
    const [old, limits, { budgets }] = [
      limitsOf(before),
      limitsOf(after),
      await call("get", "/api/v1/offers/{id}/delivery", { id: id ?? "", signal }),
    ];
    const spent = budgets.filter(({ key, spent }) => limits.get(key) !== old.get(key) && (limits.get(key) ?? Infinity) <= spent);
    return spent.map(({ key, spent }) =>
      notice(
        "bad",
        h("p", { class: "lead" }, "This change stops ", named(name), "."),
        p(`It has used ${number(spent)} already, and the new limit is ${number(limits.get(key) ?? 0)}.`),
      ),
    );
  };
  return Promise.all(
    (effects ?? []).filter(({ kind, before, after }) => kind === "offers" && before && (Object(after).budget || Object(after).caps)).map(warn),
  );
}

/** Returns the cards that predict the effect of a set. They write nothing. @type {(view: View, set: Api["StoredChangeSet"]) => Child} */
export const impactCards = (view, set) =>
  may(CUSTOMERS) ? region(view, () => cards(view, set)) : card("Forecast", roleHint("Predicting the effect on customers", [["customer-reader"]]));
