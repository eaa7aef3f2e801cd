// The same shop with each SDK: offers appear, outcomes count, and caps hold, also while a node is killed.

import assert from "node:assert/strict";

import { eventually, heal, kill, settled } from "./cluster.js";
import { front } from "./front.js";
import { openShop } from "./shop.js";
import { NEW_ALLOY, OLD_ALLOY, alloyVisitor, kevelBrowserVisitor, kevelNodeVisitor, test } from "./visitors.js";

const SDKS = [
  [`alloy ${NEW_ALLOY}`, "alloy", (shop) => alloyVisitor(shop, NEW_ALLOY)],
  [`alloy ${OLD_ALLOY}`, "alloy", (shop) => alloyVisitor(shop, OLD_ALLOY)],
  ["Kevel in Node", "kevel", kevelNodeVisitor],
  ["Kevel in Chromium", "kevel", kevelBrowserVisitor],
];
const TWICE_A_DAY = { scope: "profile", limit: 2, per: "day" };
const THREE_IN_ALL = { scope: "global", limit: 3 };
/** All visitors have one address. Its rate must not be the reason for a fallback offer. */
const NO_RATE = { callsPerSecondPerAddress: 0 };

const isImpression = ({ method, path, body }) => (method === "GET" && path.endsWith("/i.gif")) || body.events?.[0].xdm._experience !== undefined;

/** Lets the visitors view the page together, and returns how many saw the voucher. */
async function viewTogether(visitors) {
  const seen = await Promise.all(visitors.map((visitor) => visitor.view()));
  for (const text of seen) assert.match(text, /^(Voucher|Our shop)$/);
  return seen.filter((text) => text === "Voucher").length;
}

/** Lets the visitors ask until they have seen `units` vouchers, and once more. A free unit may lie with another shard for a moment. */
async function useUp(visitors, units) {
  let seen = 0;
  for (const until = Date.now() + 40_000; seen < units && Date.now() < until;) seen += await viewTogether(visitors);
  assert.equal(seen, units);
  assert.equal(await viewTogether(visitors), 0);
}

for (const [sdk, kind, newVisitor] of SDKS) {
  test(`${sdk}: outcomes count, and a cap of 2 a day binds`, async () => {
    const shop = await openShop(kind);
    const ann = await newVisitor(shop);
    assert.equal(await ann.view(), "Free delivery");
    const customer = await ann.customer();
    await shop.expectCounts(customer, { "impression Free delivery": 1 });
    await ann.click();
    await shop.expectCounts(customer, { "impression Free delivery": 1, "click Free delivery": 1 });

    assert.deepEqual([await ann.view(), await ann.view()], ["Free delivery", "Our shop"]);
    assert.equal((await shop.counts(customer))["impression Free delivery"], 2);
    assert.equal(await (await newVisitor(shop)).view(), "Free delivery");
  });

  test(`${sdk}: a global cap of 3 delivers exactly 3`, async () => {
    const shop = await openShop(kind, { site: NO_RATE, offers: [{ name: "Voucher", caps: [THREE_IN_ALL] }] });
    await useUp(await Promise.all([1, 2, 3, 4].map(() => newVisitor(shop))), 3);
    await eventually(async () => assert.deepEqual(await shop.budget("Voucher"), { reserved: 0, spent: 3 }));
  });

  test(`${sdk}: caps hold if the leader dies before the impression`, async (t) => {
    t.after(heal);
    const shop = await openShop(kind, { site: NO_RATE, offers: [{ name: "Voucher", caps: [TWICE_A_DAY, THREE_IN_ALL] }] });
    const [ann, ben] = [await newVisitor(shop), await newVisitor(shop)];
    const customer = await ann.customer();

    // The balancer holds the impression of the first voucher back until the leader is dead.
    let [hasVoucher, killed] = [false, null];
    front.intercept = async (call, send) => {
      if (hasVoucher && !killed && isImpression(call)) await kill((killed = await shop.leaderOf(customer)));
      const answer = await send();
      hasVoucher ||= JSON.stringify(answer.body).includes("<b>Voucher</b>");
      return answer;
    };
    for (const until = Date.now() + 40_000; !hasVoucher && Date.now() < until;) await ann.view();
    assert.ok(killed);
    await eventually(async () => assert.equal((await shop.counts(customer))["impression Voucher"], 1));
    await settled();
    assert.notEqual(await shop.leaderOf(customer), killed);

    await useUp([ann], 1);
    await useUp([ann, ben], 1);
    await heal();
    assert.equal(await viewTogether([ann, ben]), 0);
    assert.equal((await shop.counts(customer))["impression Voucher"], 2);
    assert.deepEqual(await shop.budget("Voucher"), { reserved: 0, spent: 3 });
  });
}
