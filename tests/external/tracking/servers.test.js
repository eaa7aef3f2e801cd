// The four SDKs for servers. A test of an SDK's quirk first shows it on the wire, and then reads its effect from Proffer.

import assert from "node:assert/strict";

import { heal, kill } from "../sdks/test/cluster.js";
import { front } from "../sdks/test/front.js";
import { ADDRESS, RUDDER_NODE, RUDDER_PYTHON, SEGMENT_NODE, SEGMENT_PYTHON, SERVERS } from "./sdks.js";
import { bodyOf, messages, posts, replaceAnswers, snippet, testEach } from "./sdks.js";

const track = (event, properties, more) => ["track", { userId: "ann", event, properties, ...more }];
const order = (total, more) => track("Order Completed", { total }, more);
const identify = (traits, more) => ["identify", { userId: "ann", traits, ...more }];
const statuses = () => posts().map(({ answer }) => answer?.status);
const unavailable = (seconds, status = 503) => ({ status, headers: { "retry-after": seconds } });

testEach([SEGMENT_NODE], "the snippet of the guide reports an order", async (shop) => {
  await shop.send([], `import { Analytics } from "@segment/analytics-node"; ${snippet("new Analytics", "guide/switch-in-a-day.md")}`);
  assert.equal(await shop.spent("ann"), 25);
});

testEach(SERVERS, "traits patch the profile from `traits` or `context.traits`, and an older identify loses", async (shop, sdk) => {
  const yesterday = new Date(Date.now() - 86_400_000);
  await shop.send([identify({ plan: "pro", city: "Bonn" })]);
  await shop.send([identify({ city: null }), identify({ plan: "free", age: 30 }, { timestamp: yesterday })]);
  assert.equal("traits" in messages()[0], sdk !== RUDDER_PYTHON);
  assert.deepEqual(await shop.attributes("ann"), { plan: "pro", age: 30 });
});

testEach(SERVERS, "shop events fill a cap and convert the offer", async (shop) => {
  const offers = async () => (await shop.call("/simulate", { customerId: "ann", channel: "web" })).decisions.map(({ offerName }) => offerName);
  const [viewed, clicked] = ["Promotion Viewed", "Promotion Clicked"].map((event) => track(event, { promotion_id: "Bike", channel: "web" }));
  assert.ok((await offers()).includes("Bike"));
  await shop.send([["page", { userId: "ann" }], viewed, viewed, clicked, track("Order Completed", { total: 50, products: [{ sku: "Bike" }] })]);
  assert.deepEqual(await shop.counts("ann"), { "impression Bike": 2, "click Bike": 1, "conversion Bike": 1 });
  assert.deepEqual((await shop.profile("ann")).metrics, { spent: 50, visits: 1 });
  assert.ok(!(await offers()).includes("Bike"));
});

testEach(SERVERS, "a refund with only an `order_id` takes back the whole order", async (shop) => {
  const orders = [track("Order Completed", { order_id: "a", total: 50 }), track("Order Completed", { order_id: "b", total: 20 })];
  await shop.send([...orders, track("Order Refunded", { order_id: "a" }), track("Order Refunded", { order_id: "b", total: 5 })]);
  assert.equal(await shop.spent("ann"), 15);
});

testEach(SERVERS, "an alias merges a visitor, and a customer whose `previousId` stays a number", async (shop) => {
  const aliases = ["browser", 7].map((previousId) => ["alias", { userId: "ann", previousId }]);
  await shop.send([order(3, { userId: undefined, anonymousId: "browser" }), order(4, { userId: "7" })]);
  assert.equal(await shop.spent(shop.visitorProfile("browser")), 3);
  await shop.send(aliases);
  assert.equal(messages().at(-1).previousId, 7);
  assert.equal(await shop.spent("ann"), 7);
});

testEach([RUDDER_NODE], "a `userId` of 0 stays a number, and names the customer 0", async (shop) => {
  await shop.send([order(5, { userId: 0, anonymousId: "browser" })]);
  assert.equal(messages()[0].userId, 0);
  assert.equal(await shop.spent("0"), 5);
});

testEach(SERVERS, "bad events of a batch are logged, and cost no good one", async (shop) => {
  const bad = [order("$5"), order(8, { userId: "undefined" }), track("Promotion Viewed", { promotion_id: "Boat" })];
  await shop.send([order(1), order(2), ...bad, order(4)]);
  assert.equal(await shop.spent("ann"), 7);
  await shop.expectRejections(/total/, /userId/, /promotion_id/);
});

testEach(SERVERS, "a batch counts once after a broken connection and a 503", async (shop) => {
  replaceAnswers(null, { status: 503 });
  await shop.send([track("Promotion Viewed", { promotion_id: "Bike" }), order(5)]);
  assert.deepEqual(statuses().slice(0, 3), [undefined, 503, 200]);
  assert.deepEqual([await shop.counts("ann"), await shop.spent("ann")], [{ "impression Bike": 1 }, 5]);
});

testEach([RUDDER_NODE], "compressed JSON counts although it is labeled as a form", async (shop) => {
  await shop.send([order(5)]);
  const [{ headers }] = posts();
  assert.deepEqual([headers["content-type"], headers["content-encoding"]], ["application/x-www-form-urlencoded", "gzip"]);
  assert.equal(await shop.spent("ann"), 5);
});

/** Makes the load balancer serve Proffer only below `/proffer`. Returns the SDK's snippet with that address. */
function belowPrefix({ setup }) {
  front.intercept = ({ path }, send) => (path.startsWith("/proffer/") ? send(path.replace("/proffer", "")) : { status: 404 });
  return setup.replace(ADDRESS, `${ADDRESS}/proffer`);
}

testEach([SEGMENT_NODE], "a path in `host` is dropped, and the option `path` works", async (shop, sdk) => {
  await shop.send([order(1)], belowPrefix(sdk));
  await shop.send([order(2)], belowPrefix(sdk).replace("host:", `path: "/proffer/v1/batch", host:`));
  assert.deepEqual(statuses(), [404, 200]);
  assert.equal(await shop.spent("ann"), 2);
});

testEach([SEGMENT_PYTHON, RUDDER_NODE, RUDDER_PYTHON], "a path in the address is kept", async (shop, sdk) => {
  await shop.send([order(5)], belowPrefix(sdk));
  assert.equal(await shop.spent("ann"), 5);
});

for (const [sdk, count, kilobytes, leastBatchBytes] of [
  [SEGMENT_NODE, 15, 105, 1_500_000],
  [RUDDER_NODE, 1, 40, 40_000],
  [RUDDER_PYTHON, 6, 1_000, 3_000_000],
]) {
  testEach([sdk], `events of ${kilobytes} KB count, in a batch of more than ${leastBatchBytes / 1000} KB`, async (shop) => {
    await shop.send(Array(count).fill(track("Order Completed", { total: 1, note: "x".repeat(kilobytes * 1000) })));
    assert.ok(posts().some((call) => JSON.stringify(bodyOf(call)).length > leastBatchBytes));
    assert.equal(await shop.spent("ann"), count);
  });
}

testEach([RUDDER_PYTHON], "a batch is sent again after 202 and 204, but not after Proffer's 200", async (shop) => {
  replaceAnswers({ status: 202 }, { status: 204 });
  await shop.send([order(5)]);
  assert.deepEqual(statuses(), [202, 204, 200]);
  assert.equal(await shop.spent("ann"), 5);
});

testEach([RUDDER_PYTHON], "a refused batch is sent again after a problem document, but not after Proffer's error", async (shop, { setup }) => {
  replaceAnswers({ status: 400, body: { title: "Bad Request", status: 400 } });
  await shop.send([order(5)], `${setup}analytics.write_key = "unknown"`);
  assert.deepEqual(statuses(), [400, 401]);
  assert.equal(await shop.profile("ann"), null);
});

testEach([SEGMENT_NODE], "`Retry-After` delays the retry after a 429, but not after a 503", async (shop) => {
  replaceAnswers(unavailable(4, 429), unavailable(60));
  await shop.send([order(5)]);
  const [first, second, third] = posts().map(({ at }) => at);
  assert.ok(second - first >= 4_000 && third - second < 30_000, `the waits were ${second - first} and ${third - second} ms`);
  assert.equal(await shop.spent("ann"), 5);
});

testEach([RUDDER_NODE], "a batch is dropped after three retries, unless `retryCount` is higher", async (shop, { setup }) => {
  front.intercept = (_, send) => (posts().length <= 8 ? { status: 503 } : send());
  await shop.send([order(1)], setup.replace("dataPlaneUrl", "errorHandler() {}, dataPlaneUrl"));
  assert.equal(posts().length, 4);
  await shop.send([order(2)], setup.replace("dataPlaneUrl", "retryCount: 4, dataPlaneUrl"));
  assert.equal(await shop.spent("ann"), 2);
});

testEach([RUDDER_NODE], "three retries outlast the death of the customer's leader", async (shop) => {
  await shop.send([order(1)]);
  const leader = await shop.leaderOf("ann");
  front.intercept = async (_, send) => {
    front.intercept = null;
    await kill(leader);
    return send();
  };
  await shop.send([order(2)]).finally(heal);
  assert.equal(await shop.spent("ann"), 3);
});

testEach([RUDDER_NODE], "a retry keeps its `sentAt`, and still overwrites no newer value", async (shop) => {
  front.intercept = async () => {
    front.intercept = null;
    await shop.call("/profiles/ann", { attributes: { plan: "pro" } }, "PUT");
    return unavailable(1);
  };
  await shop.send([identify({ plan: "free", age: 30 })]);
  const [first, retry] = posts().map(bodyOf);
  assert.equal(retry.sentAt, first.sentAt);
  assert.deepEqual(await shop.attributes("ann"), { plan: "pro", age: 30 });
});
