// The audience builder: an offer's rules as rows of attribute, operator and value, with a live count (docs/adr/0066).

import { ALL_CUSTOMERS, Problem, SLOW_TIMEOUT_MS, call, may } from "../lib/api.js";
import { cached, firstPage, kindOf, listAll } from "../lib/catalog.js";
import { checkbox, choice, converted, holding, labeled, numberInput, redrawable, suggestions, textInput, tokens, watched } from "../lib/controls.js";
import { bullets, button, card, debounced, details, field, h, hint, link, named, notice, p, removeButton, row, select, show } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { isUsual, objectFields, wordLabel, yesOrNo } from "../lib/schema-form.js";
import { failure, roleHint } from "../lib/widgets.js";
import { isRestricting, plainAttribute, ruleSentence, scopeText, scopesOf } from "./words.js";

/** @typedef {import("../lib/controls.js").Cursor} Cursor */
/** @typedef {import("./draft.js").Draft} Draft */
/** @typedef {import("./draft.js").Part} Part */
/** @typedef {"text" | "number" | "boolean" | "date"} ValueType */

/**
 * @typedef {object} Data What the builder knows of the tenant's data.
 * @property {Map<string, ValueType | null>} types The attributes. One whose values have several types has null.
 * @property {Entity[]} shared The rules that many offers share.
 */

const RULES = "qualification-rules";
const NAME_CHARS_MAX = 200;

/** The type of the values in each type of column. @type {Record<string, ValueType>} */
export const COLUMN_TYPES = {
  varchar: "text",
  text: "text",
  integer: "number",
  bigint: "number",
  decimal: "number",
  float: "number",
  boolean: "boolean",
  date: "date",
  timestamp: "date",
};
/** @type {Options} */
const TYPES = [
  ["text", "Text"],
  ["number", "Number"],
  ["boolean", "Yes or no"],
  ["date", "Date"],
];

/** The operators of each type. `eq` and `neq` stand for `in` and `not_in` too. @type {Record<ValueType, string[]>} */
const OPERATORS = {
  text: ["eq", "neq", "contains", "not_contains", "starts_with", "ends_with", "all_of", "exists", "not_exists"],
  number: ["eq", "neq", "gte", "gt", "lte", "lt", "between", "exists", "not_exists"],
  boolean: ["eq", "neq", "exists", "not_exists"],
  date: ["eq", "neq", "gte", "gt", "lte", "lt", "between", "exists", "not_exists"],
};
/** @type {Record<string, string>} */
const SINGULAR = { in: "eq", any_of: "eq", not_in: "neq" };
/** @type {Record<string, string>} */
const DATE_WORDS = { gte: "Is on or after", gt: "Is after", lte: "Is on or before", lt: "Is before" };

/** Loads the attributes of profiles, schemas and metrics, and the shared rules. @type {(view: View) => Promise<Data>} */
export async function loadAudienceData(view) {
  const [attributes, schemas, metrics, shared] = await Promise.all([
    // Without suggestions, the builder still works.
    call("get", "/api/v1/attributes", { signal: view.signal }).catch(() => ({ items: [] })),
    firstPage(view, "schemas"),
    firstPage(view, "behavioral-metrics"),
    listAll(view, RULES, { shared: true, status: "active" }),
  ]);
  /** @type {Data["types"]} */
  const types = new Map();
  for (const { name, types: counts } of attributes.items) {
    const [type, other] = Object.keys(counts);
    types.set(name, !other && type in OPERATORS ? /** @type {ValueType} */ (type) : null);
  }
  const columns = schemas.items.filter(({ entityType }) => entityType === "customer").flatMap((schema) => schema.fields);
  for (const { name, dataType } of columns) types.set(name, COLUMN_TYPES[dataType] ?? null);
  for (const { name, groupBy } of metrics.items) if (!groupBy.length) types.set(`metric.${name}`, "number");
  return { types, shared };
}

/** Returns the most frequent values of an attribute, or without one the segments. @type {(view: View, attribute?: string) => Promise<string[]>} */
const valueHints = (view, attribute) =>
  cached(view, `hints/${attribute}`, async () => {
    const answer =
      may(ALL_CUSTOMERS) && (await call("get", "/api/v1/attribute-values", { query: { attribute }, signal: view.signal }).catch(() => null));
    return answer ? answer.items : [];
  });

/** Returns the type of a stored value; null if it has none, or if no row can show it. @param {Json} value @returns {ValueType | null} */
function typeOf(value) {
  const typeOfOne = (/** @type {Json} */ item) => (typeof item !== "string" ? typeof item : /^\d{4}-\d\d-\d\d$/.test(item) ? "date" : "text");
  const [type, other] = new Set([value ?? []].flat().map(typeOfOne));
  return !other && type in OPERATORS ? /** @type {ValueType} */ (type) : null;
}

/** Returns true if a row can show a condition without loss. @param {Json} condition */
function fitsRow({ operator, value }) {
  const [type, amount] = [typeOf(value), [value ?? []].flat().length];
  if (!type) return amount === 0;
  return OPERATORS[type].includes(SINGULAR[operator] ?? operator) && (amount === 1 || type === "text" || type === "number" || operator === "between");
}

/** Returns true if the builder may edit a rule: it restricts this offer and no other, and rows can show it. @param {Json} value */
function fitsBuilder(value) {
  const { ruleType, config } = value;
  const scopes = scopesOf(value);
  const isShown =
    ruleType === "any_condition"
      ? (config.conditions ?? []).every(fitsRow)
      : ruleType === "attribute_condition"
        ? fitsRow(config)
        : ruleType === "segment_required";
  return isShown && isRestricting(value) && scopes.length === 1 && scopes[0].scope === "offer";
}

/** @param {Json} rule */
const nameFor = (rule) => ruleSentence(rule).slice(0, NAME_CHARS_MAX).toWellFormed().trim();

/** @type {WeakMap<object, {isEditable: boolean, isNamed: boolean}>} */
const firstImpressions = new WeakMap();

/** Tells whether rows can show a rule, and whether a person has named it. Both are judged before the user types. @param {Part} part */
function traitsOf({ value }) {
  const traits = firstImpressions.get(value) ?? { isEditable: fitsBuilder(value), isNamed: Boolean(value.name) && value.name !== nameFor(value) };
  firstImpressions.set(value, traits);
  return traits;
}

/** @param {Part} part */
const isEditable = (part) => traitsOf(part).isEditable;

/** Returns the controls of a condition's operator and value. @type {(view: View, condition: Cursor, type: ValueType, redraw: () => void) => Child} */
function comparison(view, condition, type, redraw) {
  const [operator, value] = [condition.at("operator"), condition.at("value")];
  const shown = SINGULAR[operator.get()] ?? operator.get();
  const values = () => [value.get() ?? []].flat();
  /** @type {Options} */
  const options = OPERATORS[type].map((word) => [
    word,
    (type === "date" && DATE_WORDS[word]) || (word === "all_of" ? "Includes all of" : wordLabel(word)),
  ]);
  const switched = () => {
    const [word, old] = [operator.get(), shown === "between" ? values().slice(0, 1) : values()];
    if (/exists$/.test(word)) value.set(undefined);
    else if (word === "eq" || word === "neq") setValues(word, type === "boolean" && !old.length ? [true] : old);
    else value.set(word === "between" ? old.slice(0, 1) : word === "all_of" ? old : old[0]);
    redraw();
  };
  /** @type {(word: string, list: Json[]) => void} */
  const setValues = (word, list) => {
    operator.set(list.length > 1 ? { eq: "in", neq: "not_in" }[word] : word);
    value.set(list.length > 1 ? list : list[0]);
  };
  /** @type {(binding: Binding) => HTMLElement} */
  const single = (binding) =>
    type === "number" ? numberInput(binding, false, { required: true }) : textInput(binding, { required: true, type: type === "date" && "date" });
  const hints = () => valueHints(view, plainAttribute(condition.at("attribute").get() ?? ""));
  const listed = { pointer: value.pointer, get: values, set: (/** @type {Json[]} */ list) => setValues(shown, list) };
  const first = converted(
    listed,
    (list) => list[0],
    (item) => (item === undefined ? [] : [item]),
  );
  const control = () => {
    if (type === "boolean") return yesOrNo(first);
    if (shown === "between")
      return h("div", { class: "pair" }, single(value.at(0)), Object.assign(single(value.at(1)), { ariaLabel: "Upper value" }));
    if (shown === "all_of") return tokens(value, { isRequired: true, hints });
    if (shown !== "eq" && shown !== "neq") return single(value);
    return type === "date"
      ? single(first)
      : tokens(listed, { isNumeric: type === "number", isRequired: true, hints: type === "text" ? hints : undefined });
  };
  return [
    labeled(
      operator,
      "Operator",
      choice(
        watched(
          converted(
            operator,
            () => shown,
            (word) => word,
          ),
          switched,
        ),
        options,
      ),
    ),
    /exists$/.test(shown) ? h("div") : labeled(value, "Value", control()),
  ];
}

/** Returns the row of one condition. @type {(view: View, data: Data, condition: Cursor, remove: () => void) => HTMLElement} */
function conditionRow(view, { types }, condition, remove) {
  const known = () => types.get(plainAttribute(condition.at("attribute").get() ?? ""));
  const stored = typeOf(condition.at("value").get());
  let type = stored ?? known() ?? "text";
  let redrawComparison = () => {};
  const setType = (/** @type {ValueType} */ next) => {
    if (next === type) return;
    type = next;
    Object.assign(condition.get(), { operator: "eq" });
    condition.at("value").set(type === "boolean" || undefined);
    redrawComparison();
  };
  const typeChoice = select("", TYPES, type);
  typeChoice.addEventListener("change", () => setType(/** @type {ValueType} */ (typeChoice.value)));
  const typeField = field("Type of value", typeChoice);
  const showTypeField = () => (typeField.hidden = !condition.at("attribute").get() || known() === type);
  const quoted = (/** @type {string | undefined} */ name) =>
    name && types.has(name) && /[^\p{L}\d_.]/u.test(name) ? `customer[${JSON.stringify(name)}]` : name?.trim();
  const attribute = watched(
    converted(condition.at("attribute"), (name) => name && plainAttribute(name), quoted),
    () => {
      setType(known() ?? type);
      typeChoice.value = type;
      showTypeField();
    },
  );
  const input = textInput(attribute, { required: true, placeholder: "Search attributes" });
  suggestions(input)([...types.keys()]);
  showTypeField();
  const lenient = converted(
    condition.at("onMissing"),
    (word) => word === "pass",
    (isOn) => (isOn ? "pass" : "fail"),
  );
  const missing = Object.assign(checkbox(lenient, "Include customers without a value"), { hidden: !lenient.get() });
  missing.classList.add("missing");
  const controls = redrawable((redraw) => ((redrawComparison = redraw), comparison(view, condition, type, redraw)));
  const remarks = h(
    "div",
    { class: "remarks" },
    typeField,
    missing,
    condition.at("ignoreCase").get() && h("small", {}, "Upper and lower case count as the same."),
  );
  return holding(
    condition,
    h(
      "div",
      { class: "condition", role: "group", "aria-label": "Condition" },
      labeled(attribute, "Attribute", input),
      controls,
      removeButton("condition", remove),
      remarks,
    ),
  );
}

/** @type {(view: View, segments: Cursor, title: string, isRequired: boolean) => HTMLElement} */
const segmentField = (view, segments, title, isRequired) => labeled(segments, title, tokens(segments, { isRequired, hints: () => valueHints(view) }));

const blankCondition = () => ({ operator: "eq" });

/** Returns a group whose conditions are joined by "or". @type {(view: View, data: Data, part: Part, remove: () => void) => HTMLElement} */
function anyGroup(view, data, { cursor }, remove) {
  const conditions = cursor.at("config", "conditions");
  const rows = redrawable((redraw) => {
    /** @type {Json[]} */
    const list = conditions.get() ?? [];
    const add = () => (conditions.set([...list, blankCondition()]), redraw(conditions.at(list.length).pointer));
    return [
      list.map((_, index) => conditionRow(view, data, conditions.at(index), () => (conditions.set(list.toSpliced(index, 1)), redraw()))),
      row(button("+ Alternative", add)),
    ];
  });
  const legend = h("legend", {}, "Any of these", removeButton("group", remove));
  return h("fieldset", {}, legend, rows, segmentField(view, cursor.at("config", "segments"), "Or in any of these segments", false));
}

/** @type {(view: View, data: Data, part: Part, remove: () => void) => HTMLElement} */
function ruleEditor(view, data, part, remove) {
  const [{ cursor }, { isNamed }] = [part, traitsOf(part)];
  part.derived = () => (isNamed ? {} : { name: nameFor(part.value) });
  const editors = {
    any_condition: () => anyGroup(view, data, part, remove),
    attribute_condition: () => conditionRow(view, data, cursor.at("config"), remove),
    segment_required: () =>
      h(
        "div",
        { class: "condition single" },
        segmentField(view, cursor.at("config", "requiredSegments"), "In all of these segments", true),
        removeButton("segments", remove),
      ),
  };
  const name = isNamed && h("div", { class: "remarks" }, labeled(cursor.at("name"), "Rule name", textInput(cursor.at("name"), { required: true })));
  return holding(cursor, h("div", { class: "rule" }, editors[/** @type {keyof typeof editors} */ (part.value.ruleType)](), name));
}

/** Returns true if a rule has all the values that a count needs. @type {(rule: Json) => boolean} */
function isComplete({ ruleType, config }) {
  const isFilled = (/** @type {Json} */ { attribute, operator, value }) =>
    Boolean(attribute) && (/exists$/.test(operator) || [value].flat().filter((item) => item != null).length >= (operator === "between" ? 2 : 1));
  if (ruleType === "any_condition") return (config.conditions ?? []).every(isFilled) && Boolean(config.conditions?.length || config.segments?.length);
  return ruleType === "attribute_condition" ? isFilled(config) : ruleType !== "segment_required" || config.requiredSegments?.length > 0;
}

/** Returns true if a rule restricts an offer for every customer and channel. @type {(rule: Json, offer: Part) => boolean} */
function restricts(rule, { id, value: { categoryId, subCategoryId } }) {
  /** @type {Record<string, string | undefined>} */
  const ids = { offer: id, category: categoryId, subcategory: subCategoryId };
  return isRestricting(rule) && scopesOf(rule).some(({ scope, scopeId }) => scope === "global" || (scopeId && scopeId === ids[scope]));
}

/** @type {(data: Data, offer: Part) => Entity[]} */
const sharedRulesOf = ({ shared }, offer) => shared.filter((rule) => restricts(rule, offer));

/** Returns true for an offer to which no rule applies. @param {Json} offer */
export const skipsRules = ({ mandatory, kind }) => Boolean(mandatory) || kind === "fallback";

/** Returns the sentences of all rules that restrict an offer. @type {(data: Data, draft: Draft) => string[]} */
export const audienceSentences = (data, draft) =>
  restrictions(data, draft)
    .filter(({ rule }) => isComplete(rule))
    .map(({ rule }) => ruleSentence(rule));

/** Returns the rules that restrict an offer, in the order of the page. @type {(data: Data, draft: Draft) => {rule: Json, part?: Part}[]} */
function restrictions(data, draft) {
  const [offer, parts] = [draft.main, draft.partsOf(RULES).filter(({ value }) => restricts(value, draft.main))];
  const { requiredSegments } = offer.value.eligibility ?? {};
  return [
    ...[...parts.filter(isEditable), ...parts.filter((part) => !isEditable(part))].map((part) => ({ rule: part.value, part })),
    ...sharedRulesOf(data, offer)
      .filter(({ id }) => !draft.parts.some((part) => part.kind === RULES && part.id === id))
      .map((rule) => ({ rule })),
    ...(requiredSegments?.length ? [{ rule: { ruleType: "segment_required", config: { requiredSegments } } }] : []),
  ];
}

/** Points out the values of a rule that customers have only in another case. @type {(view: View, rule: Json) => Promise<string[]>} */
async function misspellings(view, { config }) {
  const check = async (/** @type {Json} */ { attribute, value, ignoreCase }) => {
    const texts = ignoreCase || !attribute ? [] : [value].flat().filter((item) => typeof item === "string");
    const known = texts.length ? await valueHints(view, plainAttribute(attribute)) : [];
    return texts.flatMap((text) =>
      known
        .filter((other) => !texts.includes(other) && other.toLowerCase() === text.toLowerCase())
        .map((other) => ` Some customers have "${other}", which is not the same as "${text}".`),
    );
  };
  return (await Promise.all((config.conditions ?? [config]).map(check))).flat();
}

/**
 * Counts an offer's audience. Returns the summary, and writes the count after each rule below that rule in `root`.
 * @type {(view: View, data: Data, draft: Draft, signal: AbortSignal, root?: HTMLElement) => Promise<Child>}
 */
export async function countAudience(view, data, draft, signal, root) {
  const all = restrictions(data, draft);
  const counted = all.filter(({ rule }) => isComplete(rule));
  const body = { rules: counted.map(({ rule: { ruleType, config } }) => ({ ruleType, config })) };
  const size = await call("post", "/api/v1/audience-count", { body, signal, timeoutMs: SLOW_TIMEOUT_MS });
  const doubts = await Promise.all(counted.map(({ rule }) => misspellings(view, rule)));
  signal.throwIfAborted();
  counted.forEach(({ rule, part }, index) => {
    const element = part && root?.querySelector(`.rule[data-pointer=${part.pointer}]`);
    const attributes = (rule.config.conditions ?? [rule.config]).map((/** @type {Json} */ { attribute = "" }) => plainAttribute(attribute));
    const lacking = Object.entries(size.missing).filter(([name, customers]) => customers > 0 && attributes.includes(plainAttribute(name)));
    const { count: left, unjudged } = size.rules[index];
    const text = unjudged
      ? `Not counted: it depends on the ${unjudged === "dependsOnOffer" ? "offer" : "request"}.`
      : `${count(left, "customer")} left.`;
    element?.append(
      h(
        "p",
        { class: `step ${!left || doubts[index].length ? "warn" : ""}` },
        text,
        doubts[index],
        lacking.map(([name, customers]) => ` ${number(customers)} have no ${plainAttribute(name)}.`),
      ),
    );
    if (lacking.length) element?.querySelectorAll(".missing").forEach((box) => box.removeAttribute("hidden"));
  });
  const { recency, propensityThreshold } = draft.main.value.eligibility ?? {};
  const isBound = counted.length < all.length || size.rules.some(({ unjudged }) => unjudged) || recency || propensityThreshold;
  return h("p", { class: "lead" }, `${isBound ? "At most " : ""}${number(size.count)} of ${count(size.total, "customer")} qualify`);
}

/** Says why an audience was not counted. @param {unknown} error */
export function noCount(error) {
  const fault = error instanceof Problem && error.document.errors?.[0];
  if (!fault) return failure(error);
  return hint(
    `No count: ${fault.pointer === "/rules" ? "the list of rules" : `a condition's ${fault.pointer.replace(/.*\//, "")}`} ${fault.detail}.`,
  );
}

/**
 * Returns the section of an offer's page that edits its audience.
 * @param {View} view
 * @param {Draft} draft
 * @param {Data} data
 * @param {HTMLElement} total The place of the count, which screen readers announce.
 */
export function audienceCard(view, draft, data, total) {
  const offer = draft.main;
  const builder = redrawable((redraw) => {
    const add = (/** @type {string} */ ruleType, /** @type {object} */ config) =>
      redraw(draft.create(RULES, { ruleType, config, scope: "offer", scopeId: offer.id, stage: "eligibility" }).pointer);
    const parts = draft.partsOf(RULES).filter(isEditable);
    return [
      parts.length ? h("p", { class: "caption" }, "Customers must match all of these") : hint("Add a condition to narrow down who gets this offer."),
      parts.map((part) => ruleEditor(view, data, part, () => (part.remove(), redraw()))),
      row(
        button("+ Condition", () => add("attribute_condition", blankCondition())),
        button("+ Segment", () => add("segment_required", {})),
        button("+ Any of several", () => add("any_condition", { conditions: [blankCondition(), blankCondition()] })),
      ),
    ];
  });
  const qualification = details(
    "Required segments, propensity and recency",
    objectFields({ view }, kindOf("offers").schema.properties?.eligibility ?? {}, offer.cursor.at("eligibility")),
  );
  qualification.open = !isUsual(offer.value.eligibility);
  const others = h("div");
  const element = card("Audience", builder, others, qualification);

  let [asked, counting] = ["", new AbortController()];
  const recount = debounced(async () => {
    const own = counting;
    if (view.signal.aborted || !element.isConnected) return;
    const result = await countAudience(view, data, draft, AbortSignal.any([own.signal, view.signal]), element).catch(noCount);
    if (own === counting) show(total, result).ariaBusy = null;
  }, 300);
  const refresh = () => {
    const skips = skipsRules(offer.value);
    const now = JSON.stringify([restrictions(data, draft).map(({ rule }) => rule.config), offer.value.eligibility, skips]);
    if (now === asked) return;
    asked = now;
    show(others, skips && notice("warn", p("Mandatory and fallback offers skip all rules.")), otherRules(view, draft, data));
    element.querySelectorAll(".step").forEach((step) => step.remove());
    counting.abort();
    counting = new AbortController();
    if (skips) show(total, hint("Every customer qualifies.")).ariaBusy = null;
    else if (!may(ALL_CUSTOMERS)) show(total, roleHint("Counting the audience", [ALL_CUSTOMERS]));
    else {
      total.ariaBusy = "true";
      recount();
    }
  };
  draft.addEventListener("change", refresh, { signal: view.signal });
  refresh();
  return element;
}

/** Lists the rules that the builder does not edit. @type {(view: View, draft: Draft, data: Data) => Child} */
function otherRules(view, draft, data) {
  const own = draft.partsOf(RULES).filter((part) => !isEditable(part));
  const shared = sharedRulesOf(data, draft.main).filter(({ id }) => !own.some((part) => part.id === id));
  const item = (/** @type {Json} */ rule) => [
    rule.id ? link(named(rule.name), RULES, { id: rule.id }) : named(rule.name),
    ": ",
    h("code", {}, ruleSentence(rule)),
    h(
      "div",
      { class: "soft" },
      scopeText(view, rule),
      !isRestricting(rule) && (rule.status === "active" ? ". It changes only the score." : `. It is ${rule.status}, so it has no effect.`),
    ),
  ];
  const rules = [...own.map(({ value }) => value), ...shared];
  return rules.length > 0 && [h("p", { class: "caption" }, "Other rules for this offer"), bullets(rules.map(item))];
}
