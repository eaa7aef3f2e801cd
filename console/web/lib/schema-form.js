// Draws a form for any JSON Schema of the OpenAPI document (docs/adr/0066).

import { isObject, referenceOf, resolve, tagOf, variantFor, variantsOf } from "./catalog.js";
import {
  Cursor,
  checkbox,
  checkboxes,
  choice,
  converted,
  entityChoice,
  group,
  holding,
  labeled,
  momentField,
  numberInput,
  redrawable,
  textInput,
  tokens,
  watched,
  weekdays,
} from "./controls.js";
import { button, details, field, h, removeButton, row, select } from "./dom.js";
import { label } from "./format.js";

/**
 * @typedef {object} FormContext
 * @property {View} view
 * @property {Record<string, (cursor: Cursor, schema: JsonSchema) => Child>} [custom] Controls that replace the generated ones, by member name.
 * @property {Record<string, string>} [titles] Labels that replace those of the schema, by member name.
 * @property {Record<string, (item: Json) => string>} [summaries] The headings of a list's items, by member name.
 */

/** The members that few people set. Unless they have a value, they appear under "More options", as do all after the first few. */
const RARE =
  "scopes priority multiplier boost generation metadata ordinal stage includeStatuses key window enforcement reservationSeconds onMissing ignoreCase split weight".split(
    " ",
  );
const COMMON_MAX = 9;
/** The members whose text is often long. */
const LONG = ["description", "expression", "formula", "when"];

/** The names of the API's words, where the word itself is unclear. @type {Record<string, string>} */
const WORDS = {
  eq: "Is",
  neq: "Is not",
  gt: "Is more than",
  gte: "Is at least",
  lt: "Is less than",
  lte: "Is at most",
  in: "Is one of",
  not_in: "Is none of",
  not_contains: "Does not contain",
  exists: "Has a value",
  not_exists: "Has no value",
  asap: "As fast as possible",
  alltime: "All time",
  topN: "Top N",
  time_window: "Quiet hours (time window)",
  profile: "Each customer",
  global: "All together",
};

/** Returns the label of a word of the API. @param {string} word */
export const wordLabel = (word) => WORDS[word] ?? label(word);

/** @type {(words: string[]) => Options} */
export const wordOptions = (words) => words.map((word) => [word, wordLabel(word)]);

/** Returns the label of a member. A reference is shown as a name, so its label has no "ID". @type {(name: string, schema?: JsonSchema) => string} */
export function titleOf(name, schema) {
  if (name === "scopeId") return "Applies to";
  if (name === "ordinal") return "Position";
  const title = schema?.title ?? label(name);
  return referenceOf(name) ? title.replace(/ (id|key)(s?)$/i, "$2").replace(/ys$/, "ies") : title;
}

/** @param {JsonSchema} schema */
const helpOf = (schema) =>
  schema.description
    ?.replaceAll("`", "")
    .replace(/,? by id or name/, "")
    .replace(/^Display (name|label)\b.*/, "");

/** Returns the smallest value that has a schema's shape. @type {(schema: JsonSchema) => Json} */
export function blankOf(schema) {
  const [variant] = variantsOf(schema);
  if (variant.type === "array") return [];
  if (variant.type !== "object") return variant.enum?.[0] ?? (variant.minimum === variant.maximum ? variant.minimum : undefined);
  const members = (variant.required ?? []).map((name) => [name, blankOf(variant.properties?.[name] ?? {})]);
  return Object.fromEntries(members.filter(([, value]) => value !== undefined));
}

/** Returns true if a value is missing, empty or its member's default. @type {(value: Json, schema?: JsonSchema) => boolean} */
export function isUsual(value, schema = {}) {
  if (value == null || value === "" || JSON.stringify(value) === JSON.stringify(schema.default)) return true;
  if (Array.isArray(value)) return !value.length;
  const properties = variantFor(variantsOf(schema), value)?.properties;
  return Boolean(properties) && isObject(value)
    ? Object.entries(value).every(([name, member]) => isUsual(member, properties?.[name]))
    : isObject(value) && !Object.keys(value).length;
}

/**
 * Returns the fields of an object, which may be a union such as a rule.
 * @param {FormContext} context
 * @param {JsonSchema} schema
 * @param {Cursor} cursor
 * @param {{only?: string[], without?: string[]}} [selection]
 */
export const objectFields = (context, schema, cursor, { only, without = [] } = {}) =>
  redrawable((redraw) => {
    const variants = variantsOf(schema);
    const variant = variantFor(variants, cursor.get()) ?? variants[0];
    const { properties = {}, required = [], "x-order": order = Object.keys(properties) } = variant;
    const tag = variants.length > 1 ? tagOf(variant) : undefined;
    const names = (only ?? order).filter((name) => !without.includes(name));
    /** @type {(name: string) => Child} */
    const draw = (name) => {
      if (name === tag) return typeField(variants, tag, cursor, redraw);
      if (name === "scopeId" && (cursor.at("scope").get() ?? "global") === "global") return null;
      if (name === "scope" && "scopeId" in properties) return scopeField(properties.scope, cursor, redraw);
      return memberField(context, name, properties[name], cursor.at(name), required.includes(name), cursor.get());
    };
    const isRare = (/** @type {string} */ name) =>
      !only &&
      !required.includes(name) &&
      (RARE.includes(name) || names.indexOf(name) >= COMMON_MAX) &&
      isUsual(cursor.at(name).get(), properties[name]);
    const rare = names.filter(isRare);
    return [fields(names.filter((name) => !rare.includes(name)).map(draw)), rare.length > 0 && details("More options", fields(rare.map(draw)))];
  });

/** Lays out fields in columns. @param {...Child} children */
export const fields = (...children) => h("div", { class: "fields" }, children);

/** The configs of the types that a user has switched away from, by the object that had them. @type {WeakMap<object, Record<string, Json>>} */
const earlierConfigs = new WeakMap();

/**
 * Returns the choice of a union's type. Each type has its own `config`.
 * @type {(variants: JsonSchema[], tag: string, cursor: Cursor, redraw: () => void) => Child}
 */
function typeField(variants, tag, cursor, redraw) {
  const wordOf = (/** @type {JsonSchema} */ variant) => variant.properties?.[tag].enum?.[0] ?? "";
  const [old, config] = [cursor.at(tag).get(), cursor.at("config")];
  const switched = () => {
    /** @type {Record<string, Json>} */
    const configs = { ...earlierConfigs.get(cursor.get()), [old]: config.get() };
    const word = cursor.at(tag).get();
    earlierConfigs.set(cursor.get(), configs);
    config.set(configs[word] ?? blankOf(variants.find((variant) => wordOf(variant) === word)?.properties?.config ?? {}));
    redraw();
  };
  const options = variants.map((variant) => /** @type {Options[0]} */ ([wordOf(variant), WORDS[wordOf(variant)] ?? variant.title ?? ""]));
  return labeled(cursor.at(tag), "Type", choice(watched(cursor.at(tag), switched), options), helpOf(variantFor(variants, cursor.get()) ?? {}));
}

/** @type {(schema: JsonSchema, cursor: Cursor, redraw: () => void) => Child} */
function scopeField(schema, cursor, redraw) {
  const switched = () => {
    cursor.at("scopeId").set(undefined);
    redraw();
  };
  const hasSeveral = cursor.at("scopes").get()?.length > 0;
  /** @type {Options} */
  const options = wordOptions(variantsOf(schema)[0].enum ?? []).map(([word, text]) => [word, word === "global" ? "All offers" : text]);
  const control = choice(
    watched(cursor.at("scope"), switched),
    hasSeveral ? [["", "The scopes below"], ...options] : options,
    hasSeveral ? "" : "global",
  );
  return labeled(cursor.at("scope"), "Scope", control);
}

/**
 * Returns the field of one member.
 * @param {FormContext} context
 * @param {string} name
 * @param {JsonSchema} schema
 * @param {Cursor} cursor
 * @param {boolean} [isRequired]
 * @param {Json} [siblings] The object that has the member.
 * @returns {Child}
 */
export function memberField(context, name, schema, cursor, isRequired = false, siblings = {}) {
  if (context.custom && Object.hasOwn(context.custom, name)) return context.custom[name](cursor, schema);
  const [title, help, variants] = [context.titles?.[name] ?? titleOf(name, schema), helpOf(schema), variantsOf(schema)];
  // A flow's draft can be any JSON.
  const [value, types] = [cursor.get(), variants.map(({ type }) => type)];
  const isMisshapen =
    value !== undefined &&
    ((types.every((type) => type === "array") && !Array.isArray(value)) || (types.every((type) => type === "object") && !isObject(value)));
  if (isMisshapen) return labeled(cursor, title, jsonInput(cursor), help);
  if (variants.length > 1 && !variants.every(tagOf)) return unionField(context, name, schema, cursor);
  const [shape] = variants;
  const reference = shape.type === "string" && referenceOf(name, siblings);
  /** @type {(control: HTMLElement) => HTMLElement} */
  const one = (control) => labeled(cursor, title, control, help);
  if (reference) return one(entityChoice(context.view, cursor, { ...reference, none: isRequired || name === "scopeId" ? undefined : "None" }));
  if (shape.enum) {
    /** @type {Options} */
    const unset = isRequired || schema.default ? [] : [["", "Default"]];
    return one(choice(cursor, [...unset, ...wordOptions(shape.enum)], schema.default ?? ""));
  }
  const attributes = { required: isRequired, placeholder: schema.default };
  switch (shape.type) {
    case "boolean":
      // Without a default, the member's meaning depends on others.
      return schema.default === null ? one(yesOrNo(cursor, "Default")) : checkbox(cursor, title, help, schema.default);
    case "integer":
    case "number":
      return one(numberInput(cursor, shape.type === "integer", attributes));
    case "string":
      if (shape.pattern?.includes("\\d{2}-\\d{2}")) return momentField(cursor, title, help);
      if (shape.pattern?.includes("[0-5]\\d$")) return one(textInput(cursor, { ...attributes, type: "time" }));
      if (name === "name" && !cursor.path[1]) return h("div", { class: "wide" }, one(textInput(cursor, attributes)));
      return one(
        textInput(cursor, { ...attributes, rows: LONG.includes(name) && 2, class: LONG.includes(name) && name !== "description" && "code" }),
      );
    case "array":
      return listField(context, name, { ...shape, title, description: help }, cursor);
    case "object":
      if (!shape.properties) return mapField(context, title, shape.additionalProperties || {}, cursor);
      if (name === "config") return holding(cursor, h("div", { class: "wide" }, objectFields(context, schema, cursor)));
      return isRequired || isObject(schema.default)
        ? group(cursor, title, objectFields(context, schema, cursor))
        : optionalObject(context, name, schema, cursor);
    default:
      return anyField(cursor, title, help, isListOperator(siblings.operator));
  }
}

/** @param {string | undefined} operator */
const isListOperator = (operator = "") => ["in", "not_in", "between", "any_of", "all_of"].includes(operator);

/**
 * Returns a choice of true or false. `none` names a third choice, which unsets the member.
 * @type {(binding: Binding, none?: string) => HTMLElement}
 */
export function yesOrNo(binding, none) {
  const words = converted(
    binding,
    (value) => value?.toString(),
    (word) => word && word === "true",
  );
  return choice(words, [.../** @type {Options} */ (none ? [["", none]] : []), ["true", "Yes"], ["false", "No"]]);
}

/** @type {(context: FormContext, name: string, schema: JsonSchema, cursor: Cursor) => Child} */
const optionalObject = (context, name, schema, cursor) =>
  redrawable((redraw) => {
    const title = titleOf(name, schema);
    const set = (/** @type {Json} */ value) => (cursor.set(value), redraw(value && cursor.pointer));
    if (cursor.get() === undefined)
      return h(
        "div",
        { class: "wide" },
        button(`+ ${title}`, () => set(blankOf(schema)), { title: helpOf(schema) }),
      );
    return group(cursor, [title, removeButton(title, () => set(undefined))], objectFields(context, schema, cursor));
  });

/**
 * Returns the field of a value that has one of several shapes, such as a period that is a word or a number of hours.
 * @type {typeof optionalObject}
 */
const unionField = (context, name, schema, cursor) =>
  redrawable((redraw) => {
    const variants = variantsOf(schema);
    const value = cursor.get() ?? schema.default;
    const current = variantFor(variants, value) ?? variants[0];
    const nameOf = (/** @type {JsonSchema} */ variant) => label(variant.required?.[0] ?? variant["x-order"]?.[0] ?? variant.type ?? "");
    /** @type {Options} */
    const options = variants.flatMap((variant, index) => (variant.enum ? wordOptions(variant.enum) : [[String(index), nameOf(variant)]]));
    const control = select("", options, current.enum ? value : String(variants.indexOf(current)));
    control.addEventListener("change", () => {
      const variant = variants[Number(control.value)];
      // A member without a value still tells the shapes apart.
      cursor.set(
        variant ? { ...Object.fromEntries((variant.required ?? []).map((member) => [member, undefined])), ...blankOf(variant) } : control.value,
      );
      redraw();
    });
    const title = current.enum || name !== "config" ? titleOf(name, schema) : "Defined by";
    return [
      labeled(cursor, title, control, helpOf(schema)),
      current.properties && h("div", { class: "wide" }, objectFields(context, current, cursor)),
    ];
  });

/** @type {typeof optionalObject} */
function listField(context, name, { title = "", description: help, items = {} }, cursor) {
  const [shape] = variantsOf(items);
  if (/^(daysOfWeek|allowedDays)$/.test(name)) return weekdays(cursor, title, "Leave all empty for every day.");
  if (shape.enum) return checkboxes(cursor, title, wordOptions(shape.enum), help);
  const isScalar = ["string", "integer", "number"].includes(shape.type ?? "");
  if (isScalar && !referenceOf(name)) return labeled(cursor, title, tokens(cursor, { isNumeric: shape.type !== "string" }), help);
  const noun = title.replace(/ies$/, "y").replace(/(ch)?es$|s$/, (end) => (end === "es" ? "e" : end.slice(0, -2)));
  const isPlain = !isScalar && (variantsOf(items).length === 1 || variantsOf(items).every(tagOf));
  return itemList(cursor, { title, noun, help, blank: () => blankOf(items), summary: context.summaries?.[name] }, (item) =>
    isPlain ? objectFields(context, items, item) : fields(memberField({ view: context.view }, name, { ...items, title: noun }, item, true)),
  );
}

/**
 * Returns a list whose items can be added and removed.
 * @param {Cursor} cursor
 * @param {{title: string, noun: string, help?: Child, blank: () => Json, summary?: (item: Json) => string}} options
 * @param {(item: Cursor) => Child} draw
 */
export const itemList = (cursor, { title, noun, help, blank, summary }, draw) =>
  redrawable((redraw) => {
    /** @type {Json[]} */
    const values = cursor.get() ?? [];
    const item = (/** @type {Json} */ value, /** @type {number} */ index) => {
      const remove = () => (cursor.set(values.toSpliced(index, 1)), redraw());
      const name = `${noun} ${index + 1}`;
      const heading = h("span", {}, summary?.(value) ?? name);
      const element = group(cursor.at(index), [heading, removeButton(name.toLowerCase(), remove)], draw(cursor.at(index)));
      for (const event of ["input", "change"])
        if (summary) element.addEventListener(event, () => (heading.textContent = summary(cursor.at(index).get())));
      return element;
    };
    const add = () => (cursor.set([...values, blank()]), redraw(cursor.at(values.length).pointer));
    const element = group(cursor, title, help && h("small", {}, help), values.map(item), row(button(`+ ${noun}`, add)));
    element.classList.add("plain");
    return element;
  });

/** Returns rows of names and values. @type {(context: FormContext, title: string, values: JsonSchema, cursor: Cursor) => Child} */
function mapField(context, title, values, cursor) {
  const pairs = Object.entries(cursor.get() ?? {}).map(([name, value]) => ({ name, value }));
  const root = {
    value: pairs,
    pointer: `${cursor.pointer}/entries`,
    changed: () => cursor.set(Object.fromEntries(root.value.filter(({ name }) => name).map(({ name, value }) => [name, value]))),
  };
  const list = itemList(new Cursor(root), { title, noun: "Entry", blank: () => ({}) }, (entry) => {
    const name = textInput(entry.at("name"), { required: true });
    name.addEventListener("input", () =>
      name.setCustomValidity(root.value.filter((pair) => pair.name === name.value).length > 1 ? "Another entry has this name." : ""),
    );
    return fields(field("Name", name), memberField(context, "value", { ...resolve(values), title: "Value" }, entry.at("value"), true));
  });
  return holding(cursor, h("div", { class: "wide" }, list));
}

/** @type {Options} */
const VALUE_TYPES = [
  ["string", "Text"],
  ["number", "Number"],
  ["boolean", "Yes or no"],
  ["strings", "List of texts"],
  ["numbers", "List of numbers"],
  ["json", "JSON"],
];

/** @param {Json} value */
function valueTypeOf(value) {
  if (!Array.isArray(value)) return isObject(value) ? "json" : typeof value;
  const type = ["string", "number"].find((known) => value.every((item) => typeof item === known));
  return type ? `${type}s` : "json";
}

/**
 * Returns the fields of a value of any type: the type, and a control for it.
 * @type {(cursor: Cursor, title: string, help?: Child, isList?: boolean) => Child}
 */
function anyField(cursor, title, help, isList) {
  let type = cursor.get() === undefined ? (isList ? "strings" : "string") : valueTypeOf(cursor.get());
  return redrawable((redraw) => {
    const types = select("", VALUE_TYPES, type);
    types.addEventListener("change", () => {
      const old = [cursor.get() ?? []].flat().filter((item) => !isObject(item));
      const numbers = old.filter((item) => item !== "" && String(Number(item)) === String(item)).map(Number);
      type = types.value;
      unfinished.delete(cursor.pointer);
      cursor.set(
        { string: old.join(", ") || undefined, number: numbers[0], boolean: true, strings: old.map(String), numbers, json: cursor.get() }[type],
      );
      redraw();
    });
    const controls = { string: textInput, number: numberInput, boolean: yesOrNo, strings: tokens, json: jsonInput };
    const control = type === "numbers" ? tokens(cursor, { isNumeric: true }) : controls[/** @type {keyof typeof controls} */ (type)](cursor);
    return [field(`Type of ${title.toLowerCase()}`, types), labeled(cursor, title, control, help)];
  });
}

/** Text that is not valid JSON yet, by pointer. It outlasts a redraw of its form. @type {Map<string, string>} */
const unfinished = new Map();

/** Returns a text box for a value that no other control can show. @param {Binding} binding */
export function jsonInput(binding) {
  const control = h("textarea", { rows: 6, class: "code" });
  const read = () => {
    try {
      binding.set(control.value.trim() ? JSON.parse(control.value) : undefined);
      control.setCustomValidity("");
      unfinished.delete(binding.pointer);
    } catch {
      control.setCustomValidity("This is not valid JSON.");
      unfinished.set(binding.pointer, control.value);
    }
  };
  control.value = unfinished.get(binding.pointer) ?? JSON.stringify(binding.get(), null, 2) ?? "";
  if (unfinished.has(binding.pointer)) read();
  control.addEventListener("input", read);
  return control;
}
