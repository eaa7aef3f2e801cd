// Numbers, times and the API's terms, as people read them.

import { session } from "./api.js";

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });
const FACTOR = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {number} value */
export const number = (value) => NUMBER.format(value);

/**
 * The pattern of a whole number as `number` prints it, or without separators: `5,000` or `5000`. A comma needs three digits after it,
 * so a decimal comma as in `5,5` is refused.
 */
export const WHOLE_PATTERN = "([0-9]+|[1-9][0-9]{0,2}(,[0-9]{3})+)";

/** Reads a number that matches `WHOLE_PATTERN`, perhaps with decimals after a point. @param {string} text */
export const parseNumber = (text) => Number(text.replaceAll(",", ""));

/** Formats a factor of a score. @param {number} value */
export const factor = (value) => FACTOR.format(value);

/** Formats a share from 0 to 1. @param {number | null | undefined} share */
export const percent = (share) => (share == null ? "–" : `${factor(100 * share)}%`);

/** Formats a share that a sample gave, without false precision. @param {number} share */
export const wholePercent = (share) => (share > 0 && share < 0.01 ? "<1%" : percent(Math.round(100 * share) / 100));

/** Formats a difference of two shares, in percentage points. @param {number} difference */
export const points = (difference) => `${difference > 0 ? "+" : ""}${factor(100 * difference)}`;

/** Returns `1 offer` or `2 offers`. @type {(amount: number, noun: string) => string} */
export const count = (amount, noun) => `${number(amount)} ${noun}${amount === 1 ? "" : "s"}`;

/** Returns `a, b or c`. @param {string[]} words */
export const either = (words) => new Intl.ListFormat("en-GB", { type: "disjunction" }).format(words);

/** Returns `a, b and c`. @param {string[]} words */
export const all = (words) => new Intl.ListFormat("en-GB").format(words);

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Turns a word of the API into a label: `maxPerDay` and `max_per_day` become `Max per day`. @param {string} word */
export const label = (word) =>
  capitalized(
    word
      .replace(/([a-z])([A-Z])/g, "$1 $2")
      .replaceAll("_", " ")
      .toLowerCase(),
  );

/** Returns a person's name without the subject of their token, if it has a label. @param {string} name */
export const person = (name) => name.replace(/^(.+), jwt:.*$/s, "$1");

/** Returns the tenant's time zone, or UTC if the browser does not know it. */
export function timeZone() {
  const zone = session.caller?.timeZone ?? "UTC";
  try {
    new Intl.DateTimeFormat("en", { timeZone: zone });
    return zone;
  } catch {
    return "UTC";
  }
}

/** Formats an instant in the tenant's time zone. @type {(at: string | number, style?: "short" | "medium" | "long") => string} */
export const time = (at, timeStyle = "short") => new Date(at).toLocaleString("en-GB", { timeZone: timeZone(), dateStyle: "medium", timeStyle });

/** Formats the end of a period. One that ends at midnight shows its last day, as an offer's end date does. @param {string} until */
function endTime(until) {
  const dateOf = (/** @type {number} */ at) => new Date(at).toLocaleDateString("en-GB", { timeZone: timeZone(), dateStyle: "medium" });
  const end = Date.parse(until);
  return dateOf(end - 1) === dateOf(end) ? time(end) : dateOf(end - 1);
}

/** Formats a date such as `2027-01-04`. @type {(date: string, isShort?: boolean) => string} */
export const day = (date, isShort) =>
  new Date(date).toLocaleDateString("en-GB", { timeZone: "UTC", day: "numeric", month: "short", year: isShort ? undefined : "numeric" });

/** Adds days to a date such as `2027-01-04`. @type {(date: string, days: number) => string} */
export const plusDays = (date, days) => new Date(Date.parse(date) + days * 86_400_000).toISOString().slice(0, 10);

/**
 * Returns the date and the time of day, as `2027-01-04` and `09:30`, that a moment of the API means in the tenant's time zone.
 * The time is empty for a whole day, and both are empty for a year that has not four digits. A number is an instant.
 * @param {string | number} moment
 */
export function localMoment(moment) {
  const [, wall = "", offset] = /^(\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?)(Z|[+-]\d\d(?::?\d\d)?)?$/i.exec(String(moment)) ?? [];
  const instant =
    typeof moment === "number"
      ? moment
      : offset && `${wall}${offset.replace(/^(.\d\d):?(\d\d)?$/, (_, hours, minutes = "00") => `${hours}:${minutes}`)}`;
  const text = instant ? new Date(instant).toLocaleString("sv", { timeZone: timeZone() }) : wall;
  const [, date = "", time = "", seconds = ":00"] = /^(\d{4}-\d\d-\d\d)(?:.(\d\d:\d\d)(:\d\d)?)?/.exec(text) ?? [];
  return { date, time, seconds };
}

/** Returns today's date in the tenant's time zone. */
export const today = () => localMoment(Date.now()).date;

/** Formats a moment of the API: a date, perhaps with a time. One in an unusual form stays as it is. @param {string} moment */
export function momentText(moment) {
  const { date, time, seconds } = localMoment(moment);
  return date ? day(date) + (time && `, ${time}${seconds === ":00" ? "" : seconds}`) : moment;
}

export const WEEKDAYS = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/** The stages of a decision that can remove an offer. @type {Record<string, string>} */
const STAGES = {
  status: "Not active",
  schedule: "Out of schedule",
  emergency_exclusion: "Emergency exclusion",
  inventory: "Not in the inventory",
  creative: "No creative",
  qualification: "Rule",
  eligibility: "Eligibility",
  filter: "Filter",
  guardrail: "Guardrail",
  opt_out: "Opt-out",
  excluded: "Excluded by the request",
  profile_cap: "Customer's cap",
  global_cap: "Budget",
  mandatory_per_day: "Mandatory limit",
  contact_policy: "Contact policy",
  score: "Zero score",
  rank: "Outranked",
  paced: "Paced budget",
  coupling: "Coupled slot",
  contention: "Last unit taken",
  holdout: "Holdout",
};

/** @param {string} stage */
export const stageName = (stage) => STAGES[stage] ?? stage;

/** The reasons of an empty answer or slot. @type {Record<string, string>} */
const EMPTY = {
  no_candidate: "no offer was left",
  inactive: "the flow, activity, placement or channel is not active",
  fallback_unavailable: "the fallback offer may not be shown",
  coupling: "a coupled slot stayed empty",
  limit: "earlier slots used up the limit",
  holdout: "the customer is in a holdout",
};

/** @param {string} reason */
export const emptyReason = (reason) => EMPTY[reason] ?? reason;

/** Reads what a user typed as JSON, or else as text: `5` is a number, `"5"` and `gold` are text. @param {string} text */
export function parseValue(text) {
  // A long integer keeps its digits, so that the node can refuse it in its own words.
  /** @type {(name: string, value: unknown, context?: {source: string}) => unknown} */
  const exact = (_, value, context) =>
    context && Number.isInteger(value) && !Number.isSafeInteger(value) ? Object(JSON).rawJSON(context.source) : value;
  try {
    return JSON.parse(text, exact);
  } catch {
    return text;
  }
}

/** The key of the cap that counts the personal codes given out. */
export const CODES = "codePool.codes";

/** @param {Api["Forecast"]} budget */
export const unitOf = ({ key, unit }) => (key === CODES ? "codes" : unit === "money" ? unit : `${unit}s`);

/** Says in a sentence how a budget will end. @param {Api["Forecast"]} budget */
export function forecastSentence(budget) {
  const { pace, unit, spent, limit, until, runsOutAt } = budget;
  const used = `${number(spent)} of ${number(limit)} ${unit === "money" ? "spent today" : `${unitOf(budget)} used`}.`;
  const end = until ? endTime(until) : "";
  if (pace === "spent") return `${used} Nothing is left${end && ` in this period, which ends on ${end}`}.`;
  if (pace === "late") return `${used} At the current rate, much is left over on ${end}.`;
  if (!runsOutAt || pace === "unknown") return `${used} There is too little data for a forecast.`;
  if (until && runsOutAt >= until) return `${used} At the current rate, it lasts until its end, ${end}.`;
  return `${used} At the current rate, it runs out on ${time(runsOutAt)}${end && `, before its planned end on ${end}`}.`;
}
