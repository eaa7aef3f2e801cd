// A preview follows the real routing, and a flow says where it is used.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, test } from "node:test";

import { api, startBrowser, startNode } from "../demo.js";
import { choose, click, closePages, fill, inspect, menu, newPage, sees, settled, signIn } from "../page.js";

const UNUSED = /No request is routed to the flow/;
const INVENTORY = { id: "all", type: "inventory", phase: 1, position: 0 };
const ALL_OFFERS = { version: 2, nodes: [INVENTORY] };
const ONLY_TEA = { version: 2, nodes: [{ ...INVENTORY, config: { scope: "manual", offerIds: ["Tea"] } }] };

let browser, node, page;

before(async () => (browser = await startBrowser()));
after(() => browser?.close());

const call = (path, body, method) => api(node.url, `/api/v1/${path}`, body, method);
const newFlow = (key, draftConfig) => ({ kind: "decision-flows", publish: true, set: { key, name: key, draftConfig } });
const settings = (set) => ({ kind: "settings", set });
const narrowFlow = { kind: "decision-flows", id: "shop", publish: true, set: { draftConfig: ONLY_TEA } };

beforeEach(async () => {
  node = await startNode();
  const offers = [
    { name: "Tea", status: "active", priority: 20 },
    { name: "Coffee", status: "active", priority: 80 },
    { name: "Welcome", status: "active", kind: "fallback" },
  ];
  await call("import", {
    profiles: ["ann", "bob"].map((customerId) => ({ customerId, attributes: { age: 30 } })),
    channels: [{ name: "email" }, { name: "web" }],
    placements: [{ name: "Hero", channelId: "web" }],
    collections: [{ name: "All" }],
    offers,
    creatives: offers.map(({ name }) => ({ name, offerId: name, channelId: "web", status: "active" })),
    activities: [{ name: "Home", collectionId: "All", placementId: "Hero", fallbackOfferId: "Welcome" }],
  });
  page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console`);
  await signIn(page);
});

afterEach(() => closePages(browser).finally(node.kill));

async function publish(...changes) {
  const { id, hash } = await call("change-sets", { name: "Setup", changes });
  await call(`change-sets/${id}/publish?wait=all`, { hash });
}

async function review(...changes) {
  const { id } = await call("change-sets", { name: "Trial", changes });
  await menu(page, "Flows");
  await page.getByRole("heading", { name: "Flows" }).waitFor();
  await page.goto(`${node.url}/console#/changes?id=${id}`);
}

/** Returns the number of decisions that the review says would change. */
const changed = async () => parseInt(await page.getByText(/of 2 decisions would change/).textContent());

async function mainText() {
  await settled(page);
  return page.locator("main").innerText();
}

test("a flow that nothing uses changes no decision and says so, until it is the default", async () => {
  await review(newFlow("shop", { ...ONLY_TEA, flowConfig: { experiment: { enabled: true, holdoutPercent: 20 } } }));
  assert.equal(await changed(), 0);
  await sees(page, UNUSED);
  await fill(page, "Customer ID", "ann");
  await click(page, "button", "Try");
  await page.getByRole("row", { name: "Coffee Yes Yes" }).waitFor();
  await inspect(page, "flow-unused-review");

  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  await sees(page, UNUSED);
  await menu(page, "Experiments");
  await sees(page, "holds out 20%");
  await sees(page, UNUSED);
  await menu(page, "Flows");
  await sees(page, "Not routed");
  await click(page, "link", "shop");
  await sees(page, UNUSED);
  await inspect(page, "flow-unused");

  await click(page, "button", "Make this the default flow");
  assert.equal(await changed(), 2);
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  const decision = await call("recommend", { customerId: "ann" });
  assert.equal(decision.decisionFlowKey, "shop");
  await menu(page, "Flows");
  await sees(page, "Default flow");
});

test("a preview names a flow in its requests only if the reviewer asks for that", async () => {
  await publish(newFlow("shop", ALL_OFFERS));
  await review(narrowFlow);
  assert.equal(await changed(), 0);
  await choose(page, "Flow", "Requests that name shop");
  await sees(page, "2 of 2 decisions would change");
});

test("a preview follows a route that the same change adds", async () => {
  await review(newFlow("shop", ONLY_TEA), settings({ routes: [{ channelId: "web", decisionFlowKey: "shop" }] }));
  assert.equal(await changed(), 2);
  assert.doesNotMatch(await mainText(), UNUSED);
  assert.equal(await page.getByLabel("Requests for").locator(":checked").textContent(), "Channel web");
});

const CALLER = { version: 2, nodes: [INVENTORY, { id: "call", type: "call_flow", phase: 1, position: 1, config: { flowKey: "shop" } }] };

/** The changes that lead some requests to the flow `shop`, by the text that the list of flows shows. */
const USES = {
  "Channel web": [settings({ routes: [{ channelId: "web", decisionFlowKey: "shop" }] })],
  "Placement Hero": [settings({ routes: [{ channelId: "web", placementId: "Hero", decisionFlowKey: "shop" }] })],
  "Activity Home": [{ kind: "activities", id: "Home", set: { decisionFlowKey: "shop" } }],
  "Channel web (through outer)": [newFlow("outer", CALLER), settings({ routes: [{ channelId: "web", decisionFlowKey: "outer" }] })],
};

for (const [use, changes] of Object.entries(USES)) {
  test(`a flow changes only the requests that reach it: ${use}`, async () => {
    await publish(newFlow("shop", ALL_OFFERS), ...changes);
    await menu(page, "Flows");
    const row = await page.getByRole("row", { name: /^shop/ }).textContent();
    assert.ok(row.includes(use), row);

    await review(narrowFlow);
    assert.equal(await changed(), 2);
    assert.doesNotMatch(await mainText(), UNUSED);
    await choose(page, "Requests for", "Channel email");
    await sees(page, "0 of 2 decisions would change");
  });
}

test("among the channels of a changed flow, the review starts with one that the other changes concern", async () => {
  await publish(newFlow("shop", ALL_OFFERS), settings({ defaultFlowKey: "shop" }));
  await review(narrowFlow, { kind: "offers", id: "Coffee", set: { status: "paused" } });
  assert.equal(await page.getByLabel("Requests for").locator(":checked").textContent(), "Channel web");
});

test("the review names a new activity, whose requests it cannot try", async () => {
  const activity = { name: "Sale", collectionId: "All", placementId: "Hero", fallbackOfferId: "Welcome", decisionFlowKey: "shop" };
  await review(newFlow("shop", ONLY_TEA), { kind: "activities", set: activity });
  await page.getByText("Activity Sale is not live yet").waitFor();
});
