// Opens every page with entities that have only their required fields. The OpenAPI document supplies the kinds, their types and those fields.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";

import { DEV_KEY, api, startBrowser, startNode } from "../demo.js";
import { closePages, inspect, newPage, settled, signIn } from "../page.js";

/** Other entities refer to these kinds, so they are created first. */
const FIRST_KINDS = ["categories", "channels", "placements", "offers", "collections", "behavioral-metrics"];

/** The values of required fields for which the schema's type is not enough. */
const VALUES = {
  offerId: "offers",
  offerIds: ["offers", "second"],
  fallbackOfferId: "fallback",
  channelId: "channels",
  placementId: "placements",
  collectionId: "collections",
  metric: "behavioral_metrics",
  expression: "customer.age",
  operator: "exists",
  field: "priority",
  outcomes: ["click"],
  champion: "thompson-bandit",
  challenger: "epsilon-greedy",
};

/** The fields that the node requires although the schema cannot say so, by the entity's name. */
const ALSO_REQUIRED = {
  frequency_cap: { config: { maxPerDay: 1 } },
  time_window: { config: { allowedDays: [1] } },
  shared: { code: "WELCOME" },
  generated: { offerId: "second" },
  imported: { offerId: "third" },
  behavioral_metrics: { outcomes: ["click"] },
  sub_categories: { categoryId: "categories" },
  schemas: { fields: [{ name: "id", dataType: "text", isUnique: true }] },
  scorecard: { config: { characteristics: [{ expression: "customer.age", bins: [{ from: 18, points: 1 }] }] } },
  bayesian: { config: { predictors: [{ expression: "customer.age", bins: [{ from: 18, positive: 1, negative: 1 }] }] } },
  online_learner: { config: { features: [{ expression: "customer.age", bins: [{ from: 18 }] }] } },
  alloy: { orgId: "shop@AdobeOrg" },
  kevel: { siteKey: "1" },
};

/** An activity needs an active fallback offer, and each code pool needs its own offer. */
const SUPPORT = [
  { kind: "offers", set: { name: "second" } },
  { kind: "offers", set: { name: "third" } },
  { kind: "offers", set: { name: "fallback", kind: "fallback", status: "active" } },
  { kind: "creatives", set: { name: "fallback", offerId: "fallback", channelId: "channels", status: "active" } },
];

let browser, node, openApi;

before(async () => {
  browser = await startBrowser();
  node = await startNode();
  openApi = await call("openapi.json");
});

afterEach(() => closePages(browser));
after(() => Promise.all([browser?.close(), node?.kill()]));

const call = (path, body, method) => api(node.url, `/api/v1/${path}`, body, method);

function variantsOf(schema) {
  const resolved = schema.$ref ? openApi.components.schemas[schema.$ref.split("/").at(-1)] : schema;
  return (resolved.anyOf ?? resolved.oneOf)?.flatMap(variantsOf) ?? [resolved];
}

/** Returns the smallest value of a schema. Each text in it is `text`. */
function smallest(schema, text) {
  const [{ type, enum: words, items, properties, required = [] }] = variantsOf(schema);
  if (words) return words[0];
  if (items) return [smallest(items, text)];
  if (type === "object") return Object.fromEntries(required.map((name) => [name, VALUES[name] ?? smallest(properties[name], text)]));
  return type === "string" ? text : 1;
}

/** Returns one entity for each type of a kind. It is named after its type, or else after the kind. */
function entitiesOf(kind, schema) {
  return variantsOf(schema).flatMap((variant) => {
    const tag = variant.required.find((name) => variantsOf(variant.properties[name])[0].enum);
    const names = tag ? variantsOf(variant.properties[tag])[0].enum : [kind.replaceAll("-", "_")];
    return names.map((name) => ({ ...smallest(variant, name), ...(tag && { [tag]: name }), ...ALSO_REQUIRED[name] }));
  });
}

/** Returns the changes that create every type of every kind. */
function creations() {
  const routes = Object.values(openApi.paths).filter(({ get }) => get?.["x-entity"]);
  const schemas = new Map(routes.map(({ get, post }) => [get["x-entity"].kind, post.requestBody.content["application/json"].schema]));
  const changesOf = (kind) => entitiesOf(kind, schemas.get(kind)).map((set) => ({ kind, set }));
  const laterKinds = [...schemas.keys()].filter((kind) => !FIRST_KINDS.includes(kind));
  return [...FIRST_KINDS.flatMap(changesOf), ...SUPPORT, ...laterKinds.flatMap(changesOf)];
}

async function uploadModel() {
  const body = new FormData();
  body.set("file", new Blob([readFileSync(new URL("../../../api/tests/models/lightgbm-binary.txt", import.meta.url))]));
  const answer = await fetch(`${node.url}/api/v1/model-files`, { method: "POST", headers: { "X-API-Key": DEV_KEY }, body });
  assert.ok(answer.ok, await answer.clone().text());
  return answer.json();
}

/** Opens a view. Returns its errors, and each text or input that shows a missing value. */
async function faultsOf(page, fragment) {
  await page.evaluate((hash) => {
    history.replaceState(null, "", hash);
    dispatchEvent(new Event("hashchange"));
  }, fragment);
  await settled(page);

  const faults = await page.locator("main").evaluate((main) => {
    main.querySelectorAll("details").forEach((details) => (details.open = true));
    const errors = [...main.querySelectorAll(".notice.bad, .error")].map((element) => element.textContent);
    const inputs = [...main.querySelectorAll("input, textarea")].map((input) => input.value);
    const texts = [...main.innerText.split("\n"), ...inputs];
    return [...errors, ...texts.filter((text) => /\b(null|undefined|NaN|Invalid Date)\b|\[object /.test(text))];
  });
  // Help texts from the API may mention null, and a pool without imported codes is rightly reported as empty.
  const helpTexts = JSON.stringify(openApi).replaceAll("`", "");
  const isExpected = (text) => (text.endsWith(".") && helpTexts.includes(text)) || text.startsWith("0 of 0 codes used.");
  return faults.filter((text) => !isExpected(text)).map((fault) => `${fragment}: ${fault}`);
}

test("every page opens with entities that have only their required fields", async () => {
  const { file } = await uploadModel();
  VALUES.file = file;
  await call("import", { profiles: [{ customerId: "ann", attributes: { age: 30 } }] });
  const { id, hash, effects } = await call("change-sets", { name: "Everything", changes: creations() });
  const page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console`);
  await signIn(page);

  const faults = await faultsOf(page, `#/changes?id=${id}`);
  // The review falls back to JSON if it fails to describe an entity.
  assert.equal(await page.locator(".effect").count(), effects.length);

  await call(`change-sets/${id}/publish?wait=all`, { hash });
  await call("offers/second?wait=all", { status: "active" }, "PUT");
  const { meta } = await call("recommend?trace=true", { customerId: "ann" });
  const screens = await page.evaluate(async () => {
    const { menu, screensOf } = await import("/console/menu.js");
    return menu().flatMap(([, entries]) => entries.flatMap(screensOf).map(({ path }) => path));
  });
  const views = [
    // Sub-categories are listed with their category.
    ...screens.filter((path) => path !== "sub-categories"),
    ...effects.map((effect) => `${effect.kind}?id=${effect.id}`),
    ...new Set(effects.map(({ kind }) => `${kind}?new`)),
    `changes?id=${id}`,
    `traces?id=${meta.trace.id}`,
    "customers?customer=ann&offer=offers",
    "customers?customer=ann&activity=activities",
    ...["channel", "category", "creative", "placement"].map((group) => `reports?by=${group}`),
  ];
  for (const view of views) faults.push(...(await faultsOf(page, `#/${view}`)));
  assert.deepEqual(faults, []);

  await faultsOf(page, "#/channels");
  await inspect(page, "channels-required-fields");
});
