// The kinds of entity and their schemas, as the node's OpenAPI document describes them, and the names of entities.

import { orNull, send } from "./api.js";
import { h, link, named, show } from "./dom.js";

/** The largest page that the API returns. */
export const PAGE_MAX = 1_000;

/**
 * @typedef {object} Kind
 * @property {string} kind The kind as it appears in paths, such as `offers`.
 * @property {string} noun
 * @property {string[]} merged The members that an update merges with the stored value.
 * @property {JsonSchema} schema The schema of a new entity.
 * @property {string[]} roles The roles that may write it.
 */

/** The OpenAPI document. @type {{paths: Record<string, Record<string, Json>>, components: {schemas: Record<string, JsonSchema>}}} */
export let openApi;

/** @type {Map<string, Kind>} */
export const kinds = new Map();

/** Loads the OpenAPI document, once. */
export async function loadKinds() {
  openApi ??= JSON.parse(await send("get", "/api/v1/openapi.json", {}));
  /** @type {(operation: Json) => Pick<Kind, "schema" | "roles">} */
  const writtenBy = (operation) => ({ schema: resolve(operation.requestBody.content["application/json"].schema), roles: operation["x-roles"] });
  for (const { get, post } of Object.values(openApi.paths)) {
    if (get?.["x-entity"]) kinds.set(get["x-entity"].kind, { ...get["x-entity"], ...writtenBy(post) });
  }
  kinds.set("settings", { kind: "settings", noun: "settings", merged: [], ...writtenBy(openApi.paths["/api/v1/settings"].put) });
}

/** @param {string} kind */
export const kindOf = (kind) => /** @type {Kind} */ (kinds.get(kind));

/** Follows a schema's `$ref`. @type {(schema: JsonSchema) => JsonSchema} */
export const resolve = (schema) => (schema.$ref ? openApi.components.schemas[schema.$ref.replace(/.*\//, "")] : schema);

/** Returns the schemas that a value may match, without null. @type {(schema: JsonSchema) => JsonSchema[]} */
export function variantsOf(schema) {
  const resolved = resolve(schema);
  const variants = resolved.anyOf ?? resolved.oneOf;
  return variants ? variants.filter(({ type }) => type !== "null").flatMap(variantsOf) : [resolved];
}

/** Returns the member whose one allowed word tells the variants of a union apart, such as `ruleType`. @param {JsonSchema} variant */
export const tagOf = ({ properties = {}, required = [] }) => required.find((name) => properties[name].enum?.length === 1);

/** Returns the variant that fits a value best. @type {(variants: JsonSchema[], value: Json) => JsonSchema | undefined} */
export const variantFor = (variants, value) =>
  variants.find((variant) => {
    const { properties } = variant;
    if (!properties || !isObject(value))
      return variant.enum ? variant.enum.includes(value) : !properties && (variant.type === "object") === isObject(value);
    const tag = tagOf(variant);
    return tag ? properties[tag].enum?.[0] === value[tag] : Object.keys(value).every((name) => name in properties);
  });

/** @param {unknown} value */
export const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/**
 * Returns the kind of entity that a member refers to, and the member of that entity by which it does; null for any other member.
 * The API names such members after the kind, as in `channelId`, `offerIds` or `decisionFlowKey`.
 * @param {string} member
 * @param {Json} [siblings] The object that has the member.
 * @returns {{kind: string, by: string} | null}
 */
export function referenceOf(member, siblings = {}) {
  if (/flowKey$/i.test(member)) return { kind: "decision-flows", by: "key" };
  if (/model(Keys?|Reference)$/i.test(member)) return { kind: "algorithm-models", by: "key" };
  if (member === "metric") return { kind: "behavioral-metrics", by: "name" };
  const noun = member === "scopeId" ? siblings.scope : /^(?:fallback)?(\w+)Ids?$/.exec(member)?.[1].toLowerCase();
  // The `siteId` of a site's slot is a number of Kevel's.
  const found = noun !== "site" && [...kinds.values()].find((known) => known.noun.replace(/\W/g, "") === noun);
  return found ? { kind: found.kind, by: "id" } : null;
}

/** Returns a page of entities. @type {(view: View, kind: string, query?: Query) => Promise<{items: Entity[], nextCursor: string | null}>} */
export async function listPage(view, kind, query) {
  if (kind === "sub-categories")
    return { items: (await listAll(view, "categories")).flatMap((category) => category.subCategories), nextCursor: null };
  return JSON.parse(await send("get", `/api/v1/${kind}`, { query: { limit: PAGE_MAX, ...query }, signal: view.signal }));
}

/** Returns all entities that a query selects. @type {(view: View, kind: string, query?: Query) => Promise<Entity[]>} */
export async function listAll(view, kind, query) {
  const { items, nextCursor } = await listPage(view, kind, query);
  return nextCursor ? [...items, ...(await listAll(view, kind, { ...query, cursor: nextCursor }))] : items;
}

/** Returns an entity, or the settings. @type {(view: View, kind: string, id: string) => Promise<Entity>} */
export async function getEntity(view, kind, id) {
  if (kind !== "sub-categories")
    return JSON.parse(await send("get", `/api/v1/${kind}${kind === "settings" ? "" : "/{id}"}`, { id, signal: view.signal }));
  const found = (await listAll(view, kind)).find((entity) => entity.id === id);
  if (!found) throw new Error("This sub-category does not exist.");
  return found;
}

/** Loads a value once for each visit of a screen. @type {<T>(view: View, key: string, load: () => Promise<T>) => Promise<T>} */
export function cached({ cache }, key, load) {
  if (!cache.has(key)) cache.set(key, load());
  return /** @type {Promise<Json>} */ (cache.get(key));
}

/** Returns the first page of a kind, for choices and names. @type {(view: View, kind: string) => ReturnType<typeof listPage>} */
export const firstPage = (view, kind) => cached(view, kind, () => listPage(view, kind));

/**
 * Returns the entity whose member `by` has this value, or null. Where the API expects an id, it takes a name too.
 * @type {(view: View, kind: string, reference: string, by?: string) => Promise<Entity | null>}
 */
export const findEntity = (view, kind, reference, by = "id") =>
  cached(view, `${kind}/${by}/${reference}`, async () => {
    const { items, nextCursor } = await firstPage(view, kind);
    const found = items.find((entity) => entity[by] === reference) ?? items.find(({ name }) => by === "id" && name === reference);
    return found ?? (nextCursor && by === "id" ? getEntity(view, kind, reference).catch(orNull) : null);
  });

/**
 * Returns a link to an entity that shows its name, once that has loaded.
 * @type {(view: View, kind: string, reference: string, by?: string) => HTMLElement}
 */
export function entityLink(view, kind, reference, by) {
  const element = h("span", { "aria-busy": "true" }, "…");
  findEntity(view, kind, reference, by)
    .catch(() => null)
    .then((entity) => {
      // A deleted or unpublished entity has a name, but no page. Two flows may share a name, but not a key.
      const name = entity?.revision ? link(named(entity.name), kind, { id: entity.id }) : named(entity?.name ?? reference);
      show(element, name, by === "key" && entity && ` (${reference})`).ariaBusy = null;
    });
  return element;
}
