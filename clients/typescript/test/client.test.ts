/** Against a node: its address is in `PROFFER_URL`. */

import assert from "node:assert/strict";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { Client, Problem } from "../src/index.js";

const proffer = new Client(process.env.PROFFER_URL!, "proffer-dev-key", { timeout: 600 });

test("an offer is authored, decided for and responded to", async () => {
  await proffer.call("post", "/api/v1/channels", { body: { name: "typescript" } });
  const offer = await proffer.call("post", "/api/v1/offers", {
    body: { name: "Gift card", status: "active", caps: [{ scope: "profile", limit: 3 }] },
  });

  const ask = {
    params: { header: { "Idempotency-Key": "visit-1" } },
    body: { customerId: "ben/1", channel: "typescript" },
  };
  const answer = await proffer.call("post", "/api/v1/recommend", ask);
  assert.deepEqual(await proffer.call("post", "/api/v1/recommend", ask), answer, "asked twice, decided once");
  const rank = answer.decisions.findIndex((decision) => decision.offerId === offer.id) + 1;

  const shown = {
    params: { header: { "Idempotency-Key": "shown-1" } },
    body: { customerId: "ben/1", recommendationId: answer.recommendationId, rank, outcome: "impression" },
  };
  assert.equal((await proffer.call("post", "/api/v1/respond", shown)).duplicate, false);
  assert.equal((await proffer.call("post", "/api/v1/respond", shown)).duplicate, true);

  const path = { customerId: "ben/1" };
  assert.equal((await proffer.call("get", "/api/v1/profiles/{customerId}", { params: { path } })).customerId, "ben/1");
});

test("a profile is patched", async () => {
  const change = { params: { path: { customerId: "dee" } }, body: { attributes: { city: "Paris" } } };
  assert.deepEqual((await proffer.call("patch", "/api/v1/profiles/{customerId}", change)).attributes, { city: "Paris" });
});

test("a problem says what is wrong and what became of the call", async () => {
  await assert.rejects(proffer.call("post", "/api/v1/recommend", { body: { customerId: "ben", limit: 0 } }), (problem) => {
    assert(problem instanceof Problem);
    assert.deepEqual([problem.status, problem.retryable, problem.outcome], [400, false, "notApplied"]);
    assert.deepEqual(problem.document.errors?.map((error) => error.pointer), ["/limit"]);
    return true;
  });
});

test("only what cannot be done twice is tried again", async () => {
  let outcome = "notApplied";
  let calls = 0;
  // Takes every second call.
  const busy = createServer((_, answer) => {
    calls += 1;
    const type = calls % 2 ? "application/problem+json" : "application/json";
    answer.writeHead(calls % 2 ? 503 : 200, { "Retry-After": "0", "Content-Type": type });
    answer.end(JSON.stringify({ title: "", detail: "", status: 503, retryable: true, outcome }));
  });
  await new Promise<void>((resolve) => busy.listen(0, "127.0.0.1", resolve));
  const client = new Client(`http://127.0.0.1:${(busy.address() as AddressInfo).port}`, "key");
  const ask = { body: { customerId: "ben" } };

  await client.call("post", "/api/v1/recommend", ask);
  outcome = "unknown";
  await client.call("post", "/api/v1/recommend", { ...ask, params: { header: { "Idempotency-Key": "1" } } });
  await assert.rejects(client.call("post", "/api/v1/recommend", ask), Problem);
  assert.equal(calls, 5);
  busy.close();
});

test("recommend and respond count once under a key", async () => {
  await proffer.call("post", "/api/v1/offers", { body: { name: "Coffee", status: "active", caps: [{ scope: "profile", limit: 3 }] } });
  const recommend = async (idempotencyKey?: string) => (await proffer.recommend({ customerId: "dora" }, { idempotencyKey })).recommendationId;
  const recommendationId = await recommend("visit-1");
  assert.equal(await recommend("visit-1"), recommendationId);
  assert.notEqual(await recommend(), await recommend());

  const shown = { customerId: "dora", recommendationId, rank: 1, outcome: "impression" };
  assert.equal((await proffer.respond(shown, { idempotencyKey: "shown-1" })).duplicate, false);
  assert.equal((await proffer.respond(shown, { idempotencyKey: "shown-1" })).duplicate, true);
});
