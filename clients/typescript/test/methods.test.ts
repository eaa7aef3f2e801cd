/** The typed methods, against a node of their own. Its binary is in `PROFFER_BIN`. */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { type Accepted, Client, type DecisionLog, Problem, type Refused, type Schema, type Verdict } from "../src/index.js";

// This file runs from dist/test, so a static import would have another path for the compiler than for Node.js.
const { DEV_KEY, startNode } = await import(new URL("../../../../tests/harness/nodes.mjs", import.meta.url).href);

const data = mkdtempSync(join(tmpdir(), "proffer-"));
const node = await startNode("--shards", "2", "--data", data);
after(() => node.kill().then(() => rmSync(data, { recursive: true })));
const proffer = new Client(node.url, DEV_KEY, { timeout: 600 });
await proffer.call("post", "/api/v1/offers", { body: { name: "Sale", status: "active", caps: [{ scope: "global", limit: 1, countOn: "redemption" }] } });
await proffer.call("post", "/api/v1/code-pools", { body: { name: "Sale", offerId: "Sale", kind: "shared", code: "SALE", terms: { percent: 20 } } });

async function click(...customers: string[]): Promise<void> {
  for (const customerId of customers) await proffer.respond({ customerId, offerId: "Sale", outcome: "click" }, { idempotencyKey: "click" });
}

/** Returns the customers whose clicks are in the log. */
async function clickers(log: DecisionLog) {
  const customers = [];
  for await (const record of log) if (record.type === "outcome" && record.outcome === "click") customers.push(record.customerId);
  return customers.sort();
}

async function endOfLog() {
  const log = proffer.decisionLog();
  await clickers(log);
  return log.cursor;
}

test("a profile is written, merged and erased under any id", async () => {
  const { profiles } = proffer;
  for (const id of ["ann", "a/b?c#d e+f%2F$&g", "{customerId}", "Zoë 🛒", "...", "ann/alias"]) {
    await profiles.put(id, { attributes: { old: 1 } });
    assert.deepEqual((await profiles.put(id, { attributes: { city: "Berlin", age: 40 } })).attributes, { city: "Berlin", age: 40 });
    assert.deepEqual((await profiles.patch(id, { attributes: { age: null } })).attributes, { city: "Berlin" });
    await profiles.put(`visitor ${id}`, { segments: ["new"] });
    const merged = await profiles.merge(id, { from: `visitor ${id}` });
    assert.deepEqual([merged.customerId, merged.segments], [id, ["new"]]);
    assert.deepEqual(await profiles.get(id), merged);
    await profiles.delete(id);
    await assert.rejects(profiles.get(id), { status: 404 });
  }
});

test("an id that would reach another profile or route is refused", async () => {
  for (const id of [undefined, null, "", ".", ".."]) await assert.rejects(proffer.profiles.put(id as string, {}), RangeError);
});

test("a late retry of a patch changes nothing", async () => {
  for (const tier of ["silver", "gold", "silver"]) await proffer.profiles.patch("tiered", { attributes: { tier } }, { idempotencyKey: tier });
  assert.deepEqual((await proffer.profiles.get("tiered")).attributes, { tier: "gold" });
});

test("the last unit of a code goes from cart to cart", async () => {
  const result = (verdict: Verdict) => (verdict.valid ? verdict.terms.percent : verdict.reason);
  const codes = proffer.redemptions;
  const ann = { customerId: "ann", cartId: "1", code: "sale" };
  const bob = { customerId: "bob", cartId: "2", code: "sale", orderId: "b" };
  assert.equal(result(await codes.check({ ...ann, code: "wrong" })), "invalid");
  assert.deepEqual([await codes.check(bob), await codes.hold(ann), await codes.hold(bob)].map(result), [20, 20, "usage_limit_reached"]);
  assert.deepEqual([await codes.release(ann), await codes.redeem(bob), await codes.hold(ann)].map(result), [20, 20, "usage_limit_reached"]);
  const again = await codes.redeem(bob);
  assert(again.valid && again.repeat);
  assert.deepEqual([await codes.refund(bob), await codes.redeem(bob), await codes.hold(ann)].map(result), [20, "already_applied", 20]);
  await assert.rejects(codes.check({ ...ann, cartId: "" }), { status: 400 });
});

test("a verdict has the members and reasons of the document", async () => {
  // The compiler checks that a verdict lacks no member of the generated type.
  const reason = "reason" as keyof Schema<"RedemptionAnswer"> satisfies keyof Accepted | keyof Refused;
  const reasons = { invalid: 0, expired: 0, already_applied: 0, minimum_not_met: 0, user_ineligible: 0, usage_limit_reached: 0 };
  const document = await (await fetch(`${node.url}/api/v1/openapi.json`)).json();
  const description: string = document.components.schemas.RedemptionAnswer.properties[reason].description;
  assert.deepEqual(new Set(description.match(/(?<=`)\w+(?=`)/g)), new Set(Object.keys(reasons satisfies Record<Refused["reason"], number>)));
});

test("the log is read across pages, and continues at its cursor", async () => {
  const log = proffer.decisionLog({ cursor: await endOfLog(), pageSize: 2 });
  await click("a", "b", "c", "d", "e");
  assert.equal((await log.pages().next()).value?.items.length, 2);
  assert.deepEqual(await clickers(log), ["a", "b", "c", "d", "e"]);
  await click("f/&g");
  assert.deepEqual(await clickers(proffer.decisionLog({ cursor: log.cursor })), ["f/&g"]);
  assert.deepEqual(await clickers(proffer.decisionLog({ customerId: "f/&g", pageSize: 1 })), ["f/&g"]);
  assert.equal((await clickers(proffer.decisionLog({ since: new Date(Date.now() - 3_600_000) }))).length, 6);
  assert.deepEqual(await clickers(proffer.decisionLog({ since: new Date(Date.now() + 3_600_000) })), []);
});

test("a record whose handling fails is read again", async () => {
  const log = proffer.decisionLog({ cursor: await endOfLog(), pageSize: 1 });
  await click("unlucky");
  for await (const record of log) if (record.type === "outcome" && record.outcome === "click") break;
  assert.deepEqual(await clickers(log), ["unlucky"]);
});

test("a follower sees new records, an erasure and the gap of a crash", async () => {
  const pages = proffer.decisionLog({ cursor: await endOfLog(), follow: true }).pages();
  async function next(type: Schema<"DecisionLogRecord">["type"]) {
    for (let polls = 0; polls < 30; polls++) {
      const record = (await pages.next()).value?.items.find((item) => item.type === type);
      if (record) return record;
    }
    assert.fail(`no ${type}`);
  }
  assert((await pages.next()).value?.upToDate);
  await click("gone");
  const clicked = await next("outcome");
  await proffer.profiles.delete("gone");
  const erasure = await next("erasure");
  assert(clicked.type === "outcome" && erasure.type === "erasure" && erasure.customerHash === clicked.customerHash);

  await node.kill();
  await assert.rejects(clickers(new Client(node.url, DEV_KEY, { timeout: 0.1 }).decisionLog({ follow: true })), Problem);
  await Promise.all([next("gap"), node.start()]);
  const types = [];
  for await (const record of proffer.decisionLog()) types.push(record.type);
  assert(types.includes("gap") && types.includes("erasure"));
});
