// The two SDKs for pages, in Chromium. The page and Proffer have different origins.

import assert from "node:assert/strict";

import { eventually } from "../sdks/test/cluster.js";
import { front } from "../sdks/test/front.js";
import { PAGES, RUDDER_PAGE, SEGMENT_PAGE, messages, posts, replaceAnswers, testEach } from "./sdks.js";

const order = (page, total) => page.send("track", "Order Completed", { order_id: `order-${total}`, total });

testEach(PAGES, "an event without a user, whose `userId` is null or empty, belongs to the visitor", async (shop, sdk) => {
  const page = await shop.visit();
  const { userId, anonymousId } = await page.send("page");
  await page.send("track", "Promotion Viewed", { promotion_id: "Bike" });
  for (const _ of [1, 2]) await page.send("track", "Promotion Clicked", { promotion_id: "Bike" });
  await order(page, 5);
  assert.equal(userId, sdk === RUDDER_PAGE ? "" : null);
  assert.deepEqual((await shop.profile(shop.visitorProfile(anonymousId))).metrics, { spent: 5, visits: 1 });
  assert.deepEqual(await shop.counts(shop.visitorProfile(anonymousId)), { "impression Bike": 1, "click Bike": 1 });
});

testEach(PAGES, "a plain `userId` reaches only a visitor, and only the listed traits from `traits` or `context.traits`", async (shop, sdk) => {
  const page = await shop.visit();
  await page.send("alias", "ann");
  const identify = await page.send("identify", "ann", { color: "red", plan: "pro" });
  await order(page, 5);
  await order(page, 10_001);
  await page.send("track", "Order Refunded", { order_id: "order-5" });
  assert.equal("traits" in identify, sdk === SEGMENT_PAGE);
  const { attributes, metrics } = await shop.profile(shop.visitorProfile("ann"));
  assert.deepEqual([attributes, metrics.spent, await shop.profile("ann")], [{ color: "red" }, 5, null]);
  await shop.expectRejections(/an alias needs/, /maxValue/, /a refund needs/);
});

for (const method of ["identify", "alias"]) {
  testEach(PAGES, `${method} with a customer token merges the visitor`, async (shop) => {
    const page = await shop.visit();
    await order(page, 5);
    await page.send(method, await shop.token("ann"));
    assert.equal(await shop.spent("ann"), 5);
  });
}

testEach(PAGES, "the stored traits come with each identify, and overwrite no value of a server", async (shop) => {
  const [page, token] = [await shop.visit(), await shop.token("ann")];
  await page.send("identify", token, { color: "red" });
  assert.deepEqual(await shop.attributes("ann"), { color: "red" });
  await shop.call("/profiles/ann", { attributes: { color: "blue" } }, "PATCH");
  const { traits, context } = await page.send("identify", token, { size: "M" });
  assert.deepEqual(traits ?? context.traits, { color: "red", size: "M" });
  assert.deepEqual(await shop.attributes("ann"), { color: "blue", size: "M" });
});

testEach(PAGES, "people who share a browser stay apart, whether or not the SDK keeps the anonymous id", async (shop, sdk) => {
  const page = await shop.visit();
  const { anonymousId } = await order(page, 1);
  await page.send("identify", await shop.token("ann"));
  await order(page, 2);
  await page.send("identify", await shop.token("bob"));
  const ofBob = await order(page, 4);
  await page.call("reset");
  const ofVisitor = await order(page, 8);
  assert.equal(new Set([anonymousId, ofBob.anonymousId, ofVisitor.anonymousId]).size, sdk === RUDDER_PAGE ? 1 : 3);
  assert.deepEqual(await Promise.all(["ann", "bob", shop.visitorProfile(ofVisitor.anonymousId)].map(shop.spent)), [3, 4, 8]);
});

testEach([SEGMENT_PAGE], "an alias after identify has the same id twice, and is no error", async (shop) => {
  const page = await shop.visit();
  await page.send("identify", "ann");
  const { userId, previousId } = await page.send("alias", "bob");
  await order(page, 10_001);
  assert.deepEqual([userId, previousId, posts()[1].answer.body.rejected], ["ann", "ann", []]);
  await shop.expectRejections(/maxValue/);
});

testEach(PAGES, "the preflights allow an event and its retry, and the event counts once", async (shop, sdk) => {
  replaceAnswers({ status: 503 });
  const { anonymousId } = await order(await shop.visit(), 5);
  const asked = front.calls.map(({ headers }) => headers["access-control-request-headers"]).join();
  for (const name of sdk === RUDDER_PAGE ? ["authorization", "anonymousid", "sentat", "rsa-"] : ["authorization"])
    assert.ok(asked.includes(name), name);
  assert.equal(messages().length, 2);
  assert.equal(await shop.spent(shop.visitorProfile(anonymousId)), 5);
});

testEach([SEGMENT_PAGE], "a batch counts", async (shop, { setup }) => {
  const options = { integrations: { "Segment.io": { deliveryStrategy: { strategy: "batching", config: { size: 2 } } } } };
  const page = await shop.visit(setup.replace("});", `}, ${JSON.stringify(options)});`));
  await page.call("track", "Order Completed", { total: 1 });
  const { anonymousId } = await order(page, 2);
  assert.equal(posts()[0].path, "/v1/b");
  assert.equal(await shop.spent(shop.visitorProfile(anonymousId)), 3);
});

testEach([SEGMENT_PAGE], "`apiHost` is ignored without Proffer's entry in the settings", async (shop, { setup }) => {
  const withApiHost = setup.replace("});", `}, { integrations: { "Segment.io": { apiHost: "offers.shop.example/v1" } } });`);
  front.edit(({ body }) => delete body.integrations?.["Segment.io"]);
  const lost = await shop.visit(withApiHost);
  await lost.call("track", "Order Completed", { total: 1 });
  await eventually(() => assert.ok(lost.hosts.has("api.segment.io")));
  assert.deepEqual(messages(), []);
  front.reset();
  const { anonymousId } = await order(await shop.visit(withApiHost), 2);
  assert.equal(await shop.spent(shop.visitorProfile(anonymousId)), 2);
});

testEach(PAGES, "the page calls no host of the vendor, not even for usage reports", async (shop) => {
  const page = await shop.visit();
  await order(page, 1);
  await page.clock.fastForward("05:00");
  const { anonymousId } = await order(page, 2);
  assert.equal(await shop.spent(shop.visitorProfile(anonymousId)), 3);
  assert.deepEqual([...page.hosts], ["www.shop.example", "offers.shop.example"]);
});
