// Why? One customer in one place: what they get, and what removed each other offer.

import { CUSTOMERS, call, may } from "../lib/api.js";
import { firstPage } from "../lib/catalog.js";
import { shareBar } from "../lib/charts.js";
import { badge, card, details, field, figures, form, go, h, hint, link, named, notice, p, row, select, submit, table } from "../lib/dom.js";
import { count, emptyReason, capitalized, factor, number, parseValue, stageName, timeZone } from "../lib/format.js";
import { channelField, missingRoles, offerField, offerLink } from "../lib/widgets.js";

/** Stands for "no channel" in the URL. A URL without a channel means the first channel. */
export const NO_CHANNEL = "(none)";

/** @type {(pacing?: Api["PacingEntry"] | null) => Child} */
const pacedNote = (pacing) => pacing && h("div", { class: "soft" }, pacing.summary);

/**
 * Reads lines such as `age = 30`. A name may have the prefix that rules give it.
 * @type {(text: string | null, label: string, prefix: string) => Record<string, unknown> | undefined}
 */
function readLines(text, label, prefix) {
  const pairs = (text ?? "")
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^\s*([^=]*[^=\s])\s*=(.*)$/s.exec(line) ?? [];
      if (!name) throw new Error(`${label}: write each line as name = value. This one is not: ${line}`);
      return [name.startsWith(prefix) ? name.slice(prefix.length) : name, parseValue(value.trim())];
    });
  return pairs.length ? Object.fromEntries(pairs) : undefined;
}

/** Returns the body of the dry run that the URL describes. @param {URLSearchParams} params */
function requestOf(params) {
  const given = (/** @type {string} */ name) => params.get(name) || undefined;
  const activity = given("activity");
  return {
    customerId: given("customer")?.trim() ?? "",
    channel: given("channel") === NO_CHANNEL ? undefined : given("channel"),
    placement: given("placement"),
    activities: activity && [activity],
    decisionFlowKey: given("flow"),
    at: given("at"),
    assume: readLines(params.get("assume"), "Profile attributes", "customer."),
    attributes: readLines(params.get("attributes"), "Request attributes", "attributes."),
    context: readLines(params.get("context"), "Context", "context."),
    segments: given("segments")
      ?.split(",")
      .map((segment) => segment.trim())
      .filter(Boolean),
  };
}

/** Returns the form that asks about a customer. @param {View} view */
export async function question(view) {
  const { params, signal } = view;
  const options = { query: { limit: 1000 }, signal };
  const [channels, placements, activities, flows] = await Promise.all([
    call("get", "/api/v1/channels", options),
    call("get", "/api/v1/placements", options),
    call("get", "/api/v1/activities", options),
    call("get", "/api/v1/decision-flows", options),
  ]);
  /** @type {(label: string, name: string, none: string, values: string[]) => Child} */
  const choice = (label, name, none, values) => {
    const all = [...new Set(values)].map((value) => /** @type {[string, string]} */ ([value, value]));
    return (all.length > 0 || params.has(name)) && field(label, select(name, [["", none], ...all], params.get(name)));
  };
  /** @type {(label: string, name: string, help: string) => Child} */
  const lines = (label, name, help) => field(label, h("textarea", { name, rows: 3 }, params.get(name)?.trim()), help);
  // A link may give a time that the browser's picker cannot show, such as tomorrow-09:00.
  const isLocalTime = /^(\d{4}-\d\d-\d\dT\d\d:\d\d)?$/.test(params.get("at") ?? "");
  const changes = details(
    "Change an attribute, the time or the context",
    row(
      lines("Profile attributes", "assume", "One on each line: age = 30. Nothing is stored."),
      lines("Request attributes", "attributes", "For example: basket = 80"),
      lines("Context", "context", "For example: device = phone"),
    ),
    row(
      field("More segments", h("input", { name: "segments", value: params.get("segments") }), "Separated by commas"),
      field(
        "Time",
        h("input", { name: "at", type: isLocalTime ? "datetime-local" : "text", value: params.get("at") }),
        `In ${timeZone()}. Empty means now.`,
      ),
    ),
  );
  changes.open = ["assume", "attributes", "context", "segments", "at"].some((name) => params.has(name));
  // A placement has one channel, and an activity one placement.
  const ask = (/** @type {Record<string, string>} */ values) => {
    const places = placements.items.filter(({ key, id }) => (key ?? id) === values.placement);
    const own = channels.items.filter(({ id }) => places.some(({ channelId }) => channelId === id)).map(({ name }) => name);
    const channel = own.length === 0 || own.includes(values.channel) ? values.channel : own[0];
    go("customers", values.activity ? { ...values, placement: "" } : { ...values, channel: channel === "" ? NO_CHANNEL : channel });
  };
  return form(
    ask,
    row(
      field("Customer ID", h("input", { name: "customer", required: true, value: params.get("customer") })),
      offerField(view, "Offer (optional)", params.get("offer")),
      channelField(channels.items, params.get("channel")?.replace(NO_CHANNEL, "")),
      choice(
        "Placement",
        "placement",
        "None",
        placements.items.map((placement) => placement.key ?? placement.id),
      ),
      choice(
        "Activity",
        "activity",
        "None",
        activities.items.map((activity) => activity.key ?? activity.id),
      ),
      choice(
        "Flow",
        "flow",
        "Automatic",
        flows.items.filter((flow) => flow.decisionFlowVersion).map((flow) => flow.key),
      ),
    ),
    changes,
    row(submit("Why?")),
  );
}

/** Answers the question about one offer. @param {View} view */
async function verdict({ params, signal }) {
  const text = params.get("offer")?.trim();
  const { items, total } = await call("get", "/api/v1/offer-search", { query: { text, limit: 20 }, signal });
  const exact = items.filter(({ id, name }) => id === text || name === text);
  const matches = exact.length ? exact : items;
  if (matches.length !== 1) {
    const again = matches.map(({ id, name, status }) =>
      h("li", {}, link(named(name), "customers", { ...Object.fromEntries(params), offer: id }), ` (${status}, ${id})`),
    );
    return notice("warn", total ? [p(`${count(total, "offer")} have such a name. Which one?`), h("ul", {}, again)] : p("No offer has such a name."));
  }
  const [{ id }] = matches;
  const {
    proposed,
    summary: [first, ...reasons],
    warnings = [],
  } = await call("post", "/api/v1/why-not", { query: { offerId: id }, body: requestOf(params), signal });
  return notice(
    proposed ? "good" : "warn",
    h("p", { class: "lead" }, first),
    [...reasons, ...warnings].map((sentence) => p(sentence)),
    hint(
      proposed || "This is the first obstacle. Change the question to see whether another follows. ",
      link("See it for all customers", "offers", { id }),
    ),
  );
}

/** The factors of a score. The first five have weights. @type {[keyof Api["RankingScores"], string][]} */
const FACTORS = [
  ["propensity", "Propensity"],
  ["relevance", "Relevance"],
  ["impact", "Business value"],
  ["emphasis", "Priority"],
  ["uplift", "Uplift"],
  ["match", "Rule match"],
  ["fatigue", "Fatigue"],
  ["boost", "Boost"],
];

/** Returns a bar for each factor that has an effect on a score. @param {Api["RankingScores"]} scores */
function factorBars(scores) {
  const bars = FACTORS.flatMap(([name, title]) => {
    const [value, weight] = [Number(scores[name]), Object(scores.weights)[name]];
    if (weight === 0 || (weight === undefined && value === 1)) return [];
    return [
      h("span", {}, title),
      shareBar(value),
      h("span", {}, factor(value), weight && weight !== 1 && h("small", {}, ` weight ${factor(weight)}`)),
    ];
  });
  return h("div", { class: "factors" }, bars);
}

/** Returns a bar for each feature that moved the value of a tree model. @param {Api["RankingScores"]} scores */
function featureBars({ features = [] }) {
  return [...new Set(features.map(({ model }) => model))].map((model) => {
    const own = features.filter((one) => one.model === model);
    const largest = Math.max(...own.map(({ effect }) => Math.abs(effect)));
    const bars = own.map(({ feature, effect }) => [
      h("code", {}, feature),
      shareBar(Math.abs(effect) / (largest || 1), effect > 0 ? "good" : "bad"),
      h("span", {}, effect > 0 && "+", factor(effect)),
    ]);
    return [h("p", { class: "sub" }, "Features that moved the model ", named(model ?? "")), h("div", { class: "factors" }, bars)];
  });
}

/** @param {Api["RecommendAnswer"]["decisions"]} decisions */
function chosenTable(decisions) {
  const rows = decisions.map((chosen) => {
    const { offerId, offerName } = chosen;
    if (offerName === undefined) return [link(offerId, "offers", { id: offerId }), chosen.rank, factor(chosen.score), ""];
    const scores = chosen.explanation?.rankingScores;
    const remark = [chosen.placement ?? chosen.activity, chosen.mandatory && "mandatory", chosen.fallback && "fallback", scores?.model].filter(
      Boolean,
    );
    const offer = [
      offerLink({ offerId, offerName }),
      remark.length > 0 && h("div", { class: "sub" }, remark.join(", ")),
      pacedNote(scores?.pacing),
      scores?.explored && h("div", { class: "sub" }, badge("info", "Explored"), " Ranked at random"),
    ];
    return [offer, chosen.rank, h("b", {}, factor(chosen.score)), scores && [factorBars(scores), featureBars(scores)]];
  });
  return table("Proposed offers", ["Offer", "#Rank", "#Score", "Factors of the score"], rows);
}

/** @param {View} view */
async function decision({ params, signal }) {
  const query = { explain: true, anonymous: may(CUSTOMERS) ? null : true };
  const answer = await call("post", "/api/v1/simulate", { query, body: requestOf(params), signal });
  const { meta, explanation, decisions, decisionFlowKey, decisionFlowVersion } = answer;
  const removed = (explanation?.removed ?? []).map((entry) => [
    offerLink(entry),
    stageName(entry.stage),
    [
      named(capitalized(entry.detail)),
      entry.compared?.map((compared) => h("div", { class: "soft" }, compared.detail.replaceAll("`", ""))),
      pacedNote(entry.pacing),
    ],
    may(CUSTOMERS) && link("What is missing?", "customers", { ...Object.fromEntries(params), offer: entry.offerId }),
  ]);
  const empty = meta.empty ?? answer.slots?.find((slot) => slot.empty)?.empty;
  return [
    card(
      ["What ", named(answer.customerId), " would get"],
      explanation?.warnings?.map((warning) => notice("warn", p(warning))),
      decisions.length ? chosenTable(decisions) : p("Nothing", empty && `: ${emptyReason(empty)}`, "."),
      !decisions.length && !answer.channel && !answer.slots?.length && hint("The question names no channel. Choose one above."),
      figures([
        ["Candidates", number(meta.totalCandidates)],
        ["After rules", number(meta.afterQualification)],
        ["After caps and opt-outs", number(meta.afterSuppression)],
        ["After contact policies", number(meta.afterContactPolicy)],
      ]),
      hint(
        decisionFlowKey ? ["Flow ", named(decisionFlowKey), `, version ${decisionFlowVersion}.`] : "The base flow.",
        meta.experiment && [" Experiment ", named(meta.experiment.key), `: ${meta.experiment.arm}.`],
        params.get("at") && ` Asked for ${params.get("at")}.`,
        " A dry run takes and records nothing.",
      ),
    ),
    removed.length > 0 &&
      card(
        "Removed offers",
        table("Removed offers", ["Offer", "Removed by", "Reason", "More"], removed),
        hint(
          "The offers above count against contact policies at once, so a policy can remove the rest. A long list holds only the offers that came furthest. Name an offer above to ask about any other.",
        ),
      ),
  ];
}

/** Lists what the question changes, so that a link cannot hide it. @param {URLSearchParams} params */
function assumptions(params) {
  const { assume, attributes, context, segments, at } = requestOf(params);
  const given = Object.entries({ profile: assume, attributes, context, segments, time: at }).filter(([, value]) => value !== undefined);
  const listed = given.map(([name, value]) => p(`${name}: `, h("code", {}, JSON.stringify(value))));
  return listed.length > 0 && notice("", p(h("b", {}, "These answers assume:")), listed);
}

/** Returns the answers, or the one fault of the question. @param {View} view */
export async function answers(view) {
  const { params } = view;
  if (!params.has("channel") && !params.has("activity")) params.set("channel", (await firstPage(view, "channels")).items[0]?.name ?? NO_CHANNEL);
  const missing = missingRoles("Asking about a stored customer", [CUSTOMERS]);
  if (missing)
    return [notice("warn", p(missing), p("This is the answer for a customer without a profile.")), assumptions(view.params), await decision(view)];
  const [chosen, focus] = await Promise.all([decision(view), view.params.get("offer")?.trim() && verdict(view)]);
  return [assumptions(view.params), focus, chosen];
}
