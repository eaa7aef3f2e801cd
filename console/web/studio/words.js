// Rules, schedules and limits in words.

import { entityLink, isObject, referenceOf } from "../lib/catalog.js";
import { badge, named } from "../lib/dom.js";
import { WEEKDAYS, all, count, either, label, localMoment, momentText } from "../lib/format.js";
import { wordLabel } from "../lib/schema-form.js";

/** Returns an attribute's name without the prefix and quotes that a rule may give it. @param {string} attribute */
export function plainAttribute(attribute) {
  const quoted = /^customer\["(?!(?:customer|context|attributes|offer|metric)\.)([^"\\]*)"]$/.exec(attribute);
  return quoted ? quoted[1] : attribute.replace(/^customer\.(?!(customer|context|attributes|offer|metric)\.)/, "");
}

/** Quotes a text unless it is one word, so that it cannot pass for a number or for a part of the sentence around it. @param {string} text */
const quoted = (text) => (/^(\p{L}[\p{L}\d_.-]*|\d{4}-\d\d-\d\d)$/u.test(text) && !/^(yes|no)$/.test(text) ? text : JSON.stringify(text));

/** @param {Json} value */
function valueText(value) {
  if (typeof value === "boolean") return value ? "yes" : "no";
  return typeof value === "string" ? quoted(value) : (JSON.stringify(value) ?? "…");
}

/** Describes a comparison, such as `tier is gold or silver`. @param {Json} condition */
function conditionSentence({ attribute, field, metric, operator = "", value, onMissing, ignoreCase }) {
  const values = [value ?? []].flat().map(valueText);
  /** @type {Record<string, string>} */
  const phrases = {
    in: `is ${either(values)}`,
    not_in: `is not ${either(values)}`,
    between: `is between ${all(values)}`,
    any_of: `includes ${either(values)}`,
    all_of: `includes ${all(values)}`,
  };
  const notes = [ignoreCase && "in any case", onMissing === "pass" && "or has no value"].filter(Boolean).join(", ");
  const phrase = phrases[operator] ?? `${wordLabel(operator).toLowerCase()} ${values.join(", ")}`;
  const owner = field ? "the offer's " : metric ? "the metric " : "";
  return `${owner}${quoted(plainAttribute(attribute ?? field ?? metric ?? ""))} ${phrase}`.trim() + (notes && ` (${notes})`);
}

/** Describes the test of a qualification rule. @param {Json} rule @returns {string} */
export function ruleSentence({ ruleType, config = {} }) {
  switch (ruleType) {
    case "segment_required":
      return `in the segment ${all((config.requiredSegments ?? []).map(quoted))}`;
    case "any_condition":
      return [
        ...(config.conditions ?? []).map(conditionSentence),
        ...(config.segments?.length ? [`in the segment ${either(config.segments.map(quoted))}`] : []),
      ].join(", or ");
    case "expression":
      return config.expression ?? "";
    case "propensity_threshold":
      return `the propensity is at least ${config.minPropensity}`;
    case "recency_check":
      return `not shown in the last ${count(config.minDays, "day")}`;
    default:
      return conditionSentence(config);
  }
}

/** Returns the scopes of a rule or policy. @type {(rule: Json) => {scope: string, scopeId?: string}[]} */
export const scopesOf = ({ scope, scopeId, scopes }) => (scopes?.length ? scopes : [{ scope: scope ?? "global", scopeId }]);

/** Names what a rule or policy applies to. @type {(view: View, rule: Json) => Child} */
export const scopeText = (view, rule) =>
  scopesOf(rule).map((one, index) => {
    const reference = referenceOf("scopeId", one);
    const name = reference ? entityLink(view, reference.kind, one.scopeId ?? "") : named(one.scopeId ?? "");
    return [index > 0 && ", ", one.scope === "global" ? "All offers" : [label(one.scope), " ", name]];
  });

/** Returns true if a rule keeps customers out, instead of changing scores. @param {Json} rule */
export const isRestricting = ({ status = "active", stage, ruleType }) =>
  status === "active" && (stage ? ["eligibility", "fit"].includes(stage) : !["propensity_threshold", "recency_check"].includes(ruleType));

/** @param {Json} schedule */
export function scheduleSentence(schedule) {
  const { startDate, endDate, daysOfWeek, timeWindow } = schedule ?? {};
  const dated = (/** @type {string} */ moment) =>
    [WEEKDAYS[new Date(localMoment(moment).date).getUTCDay()], momentText(moment)].filter(Boolean).join(", ");
  const parts = [
    startDate && `from ${dated(startDate)}`,
    endDate && `through ${dated(endDate)}`,
    daysOfWeek?.length && `on ${all(daysOfWeek.map((/** @type {number} */ day) => `${WEEKDAYS[day]}s`))}`,
    timeWindow && `between ${timeWindow.start ?? "…"} and ${timeWindow.end ?? "…"}`,
  ].filter(Boolean);
  return parts.length ? `Runs ${parts.join(", ")}.` : "Runs whenever it is active.";
}

/** Describes a `time_window` policy. @param {Json} config */
export function contactHoursSentence({ start, end, allowedDays = [] }) {
  const days = allowedDays.length > 0 && `on ${all(allowedDays.map((/** @type {number} */ day) => `${WEEKDAYS[day]}s`))}`;
  return `Allows contact only ${[start && `from ${start} to ${end} local time`, days].filter(Boolean).join(", ")}. It blocks offers at all other times.`;
}

/** @param {Json} cap */
export function capSentence({ scope, limit, countOn, per = "lifetime", placementId }) {
  const amount = typeof limit === "number" ? count(limit, label(countOn ?? "impression").toLowerCase()) : "…";
  const period = isObject(per) ? ` in ${per.hours ?? "…"} hours` : per && per !== "lifetime" ? ` a ${per}` : "";
  return `At most ${amount}${period} ${scope === "global" ? "in total" : "per customer"}${placementId ? ", in one placement" : ""}.`;
}

/** Reads an offer's caps and budget back as sentences. @param {Json} offer */
export function limitSentences({ frequencyCaps, budget, caps }) {
  const { daily, weekly, monthly } = frequencyCaps?.perCustomer ?? {};
  const simple = [
    { limit: daily, per: "day" },
    { limit: weekly, per: "week" },
    { limit: monthly, per: "month" },
    { limit: budget?.maxImpressions, scope: "global" },
  ];
  const sentences = [...simple.filter(({ limit }) => limit != null), ...(caps ?? [])].map(capSentence);
  if (typeof budget?.maxDailyBudget === "number") {
    const price = typeof budget.costPerAction === "number" ? `, at ${budget.costPerAction} for each ${budget.countOn ?? "impression"}` : "";
    sentences.push(`Spends at most ${budget.maxDailyBudget.toLocaleString("en", { maximumFractionDigits: 6 })} a day${price}.`);
  }
  return sentences.length ? sentences.join(" ") : "No limit per customer or in total.";
}

/** Returns the badge of an entity's status. An active offer outside its dates is scheduled or has ended. @param {Json} entity */
export function statusBadge({ status, emergencyExcluded, schedule }) {
  const stamp = (/** @type {string | number} */ moment, wholeDay = "") => `${localMoment(moment).date} ${localMoment(moment).time || wholeDay}`;
  if (emergencyExcluded) return badge("bad", "Excluded");
  if (status !== "active") return badge(status === "paused" ? "warn" : "", label(status));
  if (schedule?.endDate && stamp(schedule.endDate, "24:00") < stamp(Date.now())) return badge("", "Ended");
  return schedule?.startDate && stamp(schedule.startDate) > stamp(Date.now()) ? badge("info", "Scheduled") : badge("good", "Active");
}
