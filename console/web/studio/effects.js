// The effects of a change in words. An approver relies on them, so no value is left out, and a name that an author chose gets no meaning.

import { entityLink, findEntity, isObject, kinds, referenceOf, tagOf, variantFor, variantsOf } from "../lib/catalog.js";
import { badge, code, facts, h, hint, named, p, show, table } from "../lib/dom.js";
import { WEEKDAYS, capitalized, count, label, momentText, number } from "../lib/format.js";
import { isUsual, titleOf, wordLabel } from "../lib/schema-form.js";
import { CARD } from "./content.js";
import { SYSTEM_MEMBERS, isSame } from "./draft.js";
import { fileSummary } from "./models.js";
import { preview } from "./preview.js";
import { capSentence, contactHoursSentence, isRestricting, limitSentences, ruleSentence, scheduleSentence, scopeText } from "./words.js";

/** @typedef {{kind: string, id: string | null, name: string, before: Json, after: Json, restarts?: string[]}} Effect */

/**
 * @typedef {object} Difference
 * @property {string[]} path The titles that lead to the value.
 * @property {string} name The member's name, if a schema declares the member. Otherwise it is empty.
 * @property {JsonSchema} schema
 * @property {Json} before
 * @property {Json} after
 * @property {Json} siblings The object that has the member.
 */

/**
 * The titles of declared members, where they differ from the schema's. An empty one leaves out a level that says nothing.
 * @type {Record<string, string>}
 */
const TITLES = {
  config: "",
  flowConfig: "",
  nodes: "",
  draftConfig: "Draft",
  publishedConfig: "Live flow",
  frequencyCaps: "Limit",
  maxImpressions: "Total limit",
  maxDailyBudget: "Daily budget",
};

/** @type {(object: Json, name: string) => Json} */
const memberOf = (object, name) => (object != null && Object.hasOwn(object, name) ? object[name] : undefined);

/**
 * Returns every value in which two documents differ. With `listsSame`, also the values of top-level fields that are equal in both.
 * @type {(place: Omit<Difference, "before" | "after">, before: Json, after: Json, listsSame?: boolean) => Difference[]}
 */
function differences(place, before, after, listsSame = false) {
  const { path, name, schema } = place;
  const isNewDefault = (before == null || after == null) && schema.default !== undefined && isUsual(before ?? after, schema);
  // In an author's own data, such as a custom field, a formula or a channel can tell an empty text from none.
  const isEmptied = !name && path.length > 1 && (before === "") !== (after === "");
  const isListed = listsSame && (path.length === 1 || after != null);
  if (!isListed && ((isSame(before, after) && !isEmptied) || isNewDefault)) return [];
  const values = [before, after].filter((value) => value != null);
  // An entity's variant is already chosen, and an effect may lack the member that names it.
  const shape = !path.length && tagOf(schema) ? schema : variantFor(variantsOf(schema), after ?? before);
  if (values.every(isObject) && values.flatMap(Object.keys).length) {
    const names = [...new Set([...(shape?.["x-order"] ?? []), ...values.flatMap(Object.keys)])].filter(
      (own) => path.length || !SYSTEM_MEMBERS.includes(own),
    );
    return names.flatMap((own) => {
      const declared = memberOf(shape?.properties, own === "publishedConfig" && !path.length ? "draftConfig" : own);
      const title = declared
        ? (memberOf(TITLES, own) ?? titleOf(own, declared))
        : path.length
          ? (name === "content" && memberOf(CARD, own)) || JSON.stringify(own)
          : label(own);
      return differences(
        { path: [...path, title], name: declared ? own : "", schema: declared ?? {}, siblings: after ?? before },
        memberOf(before, own),
        memberOf(after, own),
        listsSame && memberOf(after, own) !== undefined && isSame(memberOf(before, own), memberOf(after, own)),
      );
    });
  }
  if (name !== "caps" && shape?.items && values.every(Array.isArray) && values.flat().length && values.flat().every(isObject)) {
    // Steps and fields are matched by their names, so that inserting one does not change all that follow.
    const keyed = (/** @type {Json[]} */ items) => {
      const byName = new Map(items.map((item, index) => [String(item.id ?? item.name ?? index + 1), item]));
      return byName.size === items.length ? byName : new Map(items.map((item, index) => [String(index + 1), item]));
    };
    const [old, now] = [keyed(before ?? []), keyed(after ?? [])];
    const [oldOrder, order] = [old, now].map((side) => [...side.keys()].filter((key) => old.has(key) && now.has(key)));
    const items = [...new Set([...now.keys(), ...old.keys()])].flatMap((key) =>
      differences({ path: [...path, key], name: "", schema: shape.items ?? {}, siblings: {} }, old.get(key), now.get(key), listsSame),
    );
    return isSame(oldOrder, order)
      ? items
      : [{ path: [...path, "Order"], name: "", schema: {}, siblings: {}, before: oldOrder, after: order }, ...items];
  }
  return [{ ...place, before, after }];
}

/** @param {Json} cap */
function describeCap(cap) {
  const rest = Object.entries(cap).filter(([name, value]) => value != null && !["scope", "limit", "countOn", "per"].includes(name));
  return h("div", {}, capSentence(cap), " ", h("small", {}, rest.map(([name, value]) => `${label(name)}: ${value}`).join(", ")));
}

/** Shows a value as it is. A text that looks like a number or a list gets quotes, and so does every text of a list. @param {Json} value */
const verbatim = (value) =>
  h(
    "bdi",
    { class: "verbatim" },
    typeof value === "string" && !/^($|\s|[-\d.]+$|["[]|{"|(true|false|none)$)|\s$/i.test(value) ? value : JSON.stringify(value),
  );

/** @type {(view: View, difference: Difference, value: Json) => Child} */
function describeValue(view, { name, schema, siblings }, value) {
  const [shape] = variantsOf(schema);
  const reference = name && referenceOf(name, siblings);
  /** @type {(item: Json, own: JsonSchema) => Child} */
  const describe = (item, { type, pattern, enum: words }) => {
    if (type === "boolean" && typeof item === "boolean") return item ? "Yes" : "No";
    if (type && typeof item === "number")
      return (/^(daysOfWeek|allowedDays)$/.test(name) && WEEKDAYS[item]) || item.toLocaleString("en", { maximumFractionDigits: 20 });
    if (typeof item !== "string") return verbatim(item);
    if (name === "file") return fileSummary(view, item);
    if (reference && (name !== "scopeId" || item === siblings.scopeId)) return entityLink(view, reference.kind, item, reference.by);
    return pattern?.includes("\\d{2}-\\d{2}") ? momentText(item) : words?.includes(item) ? wordLabel(item) : verbatim(item);
  };
  if (value == null || (value === "" && name) || (shape.items && isSame(value, []))) return h("span", { class: "soft" }, "None");
  if (!shape.items || !Array.isArray(value)) return describe(value, shape);
  return value.map((item) => (name === "caps" ? describeCap(item) : h("span", { class: "chip" }, describe(item, variantsOf(shape.items ?? {})[0]))));
}

/** The members that the sentence about a new rule already covers. */
const SAID = [
  "ruleType",
  "stage",
  "scope",
  "scopeId",
  "attribute",
  "field",
  "metric",
  "operator",
  "value",
  "requiredSegments",
  "expression",
  "onMissing",
  "ignoreCase",
];

/** Returns the sentences about an entity as a change leaves it. @type {(view: View, kind: string, entity: Json) => Child} */
function sentencesOf(view, kind, entity) {
  if (kind === "offers") return p(scheduleSentence(entity.schedule), " ", limitSentences(entity));
  if (kind === "creatives") return [hint("Creative of ", entityLink(view, "offers", entity.offerId)), preview(entity).element];
  if (kind === "contact-policies")
    return [entity.ruleType === "time_window" && p(contactHoursSentence(entity.config)), hint("Applies to: ", scopeText(view, entity))];
  if (kind !== "qualification-rules") return null;
  return [
    p(
      isRestricting(entity)
        ? "Only customers who match: "
        : `Keeps nobody out, because its ${entity.status === "active" ? `stage is ${entity.stage ?? "match"}` : `status is ${entity.status}`}. Its test: `,
      h("b", {}, named(ruleSentence(entity))),
    ),
    hint("Applies to: ", scopeText(view, entity)),
  ];
}

/** @param {string} kind */
export const kindTitle = (kind) => (kind === "rows" ? "Row" : capitalized(kinds.get(kind)?.noun ?? kind));

/** Returns the number of codes that an effect adds to a pool. It is negative if codes are removed. @param {Effect} effect */
export const addedCodes = ({ kind, before, after }) =>
  kind === "code-pools" && after ? (after.importedCodes ?? 0) - (before?.importedCodes ?? 0) : 0;

/** Returns true if an effect imports or revokes codes. @param {Effect} effect */
export const changesCodes = (effect) => addedCodes(effect) !== 0 || revokedCodes(effect) > 0;

/** Returns the number of codes that an effect revokes, or imports as revoked. @param {Effect} effect */
const revokedCodes = ({ kind, before, after }) => (kind === "code-pools" && after ? (after.revokedCodes ?? 0) - (before?.revokedCodes ?? 0) : 0);

/** Returns an effect's heading, its sentences, and its values before and after. @type {(effect: Effect, sentences: Child, rows: Child[][]) => Child} */
const effectSection = ({ kind, name, before, after }, sentences, rows) =>
  h(
    "div",
    { class: "effect" },
    h(
      "h3",
      {},
      before ? badge(after ? "info" : "bad", after ? "Edit" : "Delete") : badge("good", "New"),
      ` ${kindTitle(kind)}${name && ": "}`,
      named(name),
    ),
    sentences,
    before && after
      ? rows.length > 0 && table(`Changes of ${name || kind}`, [kind === "rows" ? "Field" : "Setting", "Before", "After"], rows)
      : facts(rows.map(([member, old, now]) => [member, before ? old : now])),
  );

/** Describes a reference row. An author names its fields, so even `id` and `category` are shown. @type {(view: View, effect: Effect) => Child} */
function describeRow(view, effect) {
  const { id, before, after } = effect;
  const rows = Object.keys({ ...before, ...after }).flatMap((name) => {
    const values = [before, after].map((side) => memberOf(side, name) ?? null);
    if (JSON.stringify(values[0]) === JSON.stringify(values[1])) return [];
    return [[named(name), ...values.map((value) => (value === null ? "None" : verbatim(value)))]];
  });
  return effectSection(effect, hint("Row of the schema ", entityLink(view, "schemas", id ?? "")), rows);
}

/** @type {(view: View, effect: Effect, isPending: boolean) => Child} */
function describeEffect(view, effect, isPending) {
  const { kind, id, before, after } = effect;
  if (kind === "rows") return describeRow(view, effect);

  const isWhole = !before || !after;
  const [variants, members] = [variantsOf(kinds.get(kind)?.schema ?? {}), { ...before, ...after }];
  // An effect has only the members that change, so a union's type may be missing.
  const known =
    variantFor(variants, members) ??
    variants.find(({ properties }) => variantFor(variantsOf(properties?.config ?? {}), members.config)) ??
    variants[0];
  const isSaid = (/** @type {Difference} */ { name: own, path }) =>
    (isWhole && path.length === 1 && own === "name") ||
    (isWhole && kind === "qualification-rules" && SAID.includes(own)) ||
    (path[0] === TITLES.draftConfig && after?.publishedConfig && isSame(after.draftConfig, after.publishedConfig));
  const all = differences({ path: [], name: "", schema: known, siblings: {} }, before, after, isPending && !isWhole && Object.keys(after).length > 0);
  const added = addedCodes(effect);
  const revoked = revokedCodes(effect);
  if (!all.length && !changesCodes(effect)) return null;
  const found = all.filter((difference) => !isSaid(difference));
  const title = (/** @type {Difference} */ { path }) => path.filter(Boolean).join(" › ");
  const rows = found.map((difference) => [
    title(difference),
    describeValue(view, difference, difference.before),
    // An earlier scheduled change may replace the value that this one sets again.
    [JSON.stringify(difference.before) === JSON.stringify(difference.after) && "Sets ", describeValue(view, difference, difference.after)],
  ]);
  const sentences = h("div", {}, isWhole && sentencesOf(view, kind, after ?? before));
  if (!isWhole && isPending && id)
    findEntity(view, kind, id).then(
      (entity) =>
        entity &&
        show(
          sentences,
          sentencesOf(view, kind, { ...entity, ...after }),
          "scopeId" in after && hint("Before, it applied to: ", scopeText(view, entity)),
        ),
      () => {},
    );
  const codes =
    added !== 0 && p(`${added > 0 ? "Adds" : "Removes"} ${count(Math.abs(added), "code")}. The pool then has ${number(after.importedCodes ?? 0)}.`);
  const restarts = effect.restarts?.map((warning) => p(badge("warn", "Restart"), " ", capitalized(warning)));
  const revocations = revoked > 0 && p(`Revokes ${count(revoked, "code")}. You cannot undo this.`);
  return effectSection(effect, [sentences, codes, revocations, restarts], rows);
}

/**
 * Describes the effects of a change on each entity.
 * @param {View} view
 * @param {Effect[]} effects
 * @param {boolean} [isPending] The change is not published, so the stored entities show what it builds on.
 */
export function describeEffects(view, effects, isPending = false) {
  for (const { kind, id, name, before, after } of effects)
    if (!after || (!before && isPending)) view.cache.set(`${kind}/id/${id}`, Promise.resolve({ name }));
  return effects.map((effect) => {
    try {
      return describeEffect(view, effect, isPending);
    } catch {
      // A flow's draft can be any JSON. Nothing that an author writes may keep a reviewer from seeing and rejecting it.
      return code(JSON.stringify(effect, null, 2));
    }
  });
}
