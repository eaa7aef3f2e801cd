/** Nodes that fail, and URLs that are no node. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { afterEach, test } from "node:test";
import { Client } from "../src/index.js";

const PROBLEM = { "Content-Type": "application/problem+json" };
/** In seconds. The client gives a try three seconds if it can repeat the call at another node. */
const LONGER_THAN_A_TRY = 3.2;

const running: Server[] = [];
afterEach(() => running.splice(0).forEach((server) => server.close().closeAllConnections()));

/** Always gives the same answer, after `delay` seconds. */
async function serve(status = 200, body = '"ok"', headers: Record<string, string> = {}, delay = 0) {
  const seen = { url: "", calls: 0 };
  const server = createServer((_, answer) => {
    seen.calls += 1;
    setTimeout(() => answer.writeHead(status, headers).end(body), delay * 1000).unref();
  });
  running.push(server);
  await once(server.listen(0, "127.0.0.1"), "listening");
  seen.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return seen;
}

function refusing(status: number, outcome: string) {
  return serve(status, JSON.stringify({ type: "/problems/x", title: "", detail: "", status, retryable: status === 503, outcome }), PROBLEM);
}

/** A call about no customer, so it starts at the first URL. */
function post(client: Client, path = "/api/v1/offers", body = {}, headers = {}): Promise<unknown> {
  return client.call("post", path as "/api/v1/offers", { body: body as never, headers });
}

test("a key counts wherever the node takes it", async () => {
  const urls = [(await refusing(503, "unknown")).url, (await serve()).url];
  for (const path of ["/api/v1/respond", "/api/v1/events"]) {
    assert.equal(await post(new Client(urls, "key"), path, { idempotencyKey: "1" }), "ok");
    assert.equal(await post(new Client(urls, "key"), path, {}, { "idempotency-key": "1" }), "ok");
    await assert.rejects(post(new Client(urls, "key"), path, { idempotencyKey: null }), { status: 503 });
  }
  await assert.rejects(post(new Client(urls, "key"), "/api/v1/offers", { idempotencyKey: "1" }), { status: 503 });
});

test("a redirect is a problem and is not followed", async () => {
  const unlisted = await serve();
  for (const status of [301, 302, 303, 304, 307, 308]) {
    const { url } = await serve(status, "", { Location: unlisted.url });
    await assert.rejects(post(new Client(url, "key")), { status });
  }
  assert.equal(unlisted.calls, 0);
});

const STRANGERS: [number, string, Record<string, string>][] = [
  [400, "", {}],
  [404, "<html>", { "Retry-After": "Fri, 31 Dec 2100 23:59:59 GMT" }],
  [404, '{"title": "Not Found"}', PROBLEM],
  [404, "<html>", PROBLEM],
  [308, "", {}],
  [503, "<html>", { "Retry-After": "3600" }],
  [200, "<html>", {}],
  [200, "", {}],
];

test("a URL that is no node is named and avoided", async () => {
  for (const [status, body, headers] of STRANGERS) {
    const wrong = await serve(status, body, headers);
    const outcome = status >= 300 && status < 500 ? "notApplied" : "unknown";
    await assert.rejects(new Client(wrong.url, "key").call("get", "/api/v1/offers"), { status, outcome, url: wrong.url, message: RegExp(wrong.url) });
    const client = new Client([wrong.url, (await serve()).url], "key");
    assert.deepEqual([await client.call("get", "/api/v1/offers"), await client.call("get", "/api/v1/offers")], ["ok", "ok"]);
    assert.equal(wrong.calls, 2, "once by each client");
  }
});

test("a write goes on only if it reached no node", async () => {
  const good = (await serve()).url;
  for (const wrong of [(await serve(404, "<html>")).url, "http://nope.invalid"]) {
    assert.equal(await post(new Client([wrong, good], "key", { timeout: 60 })), "ok");
  }
  await assert.rejects(post(new Client([(await serve(200, "<html>")).url, good], "key")), { outcome: "unknown" });
});

test("a node that refuses a call is named but not avoided", async () => {
  const { url } = await refusing(404, "notApplied");
  const client = new Client([url, (await serve()).url], "key");
  await assert.rejects(post(client), { message: RegExp(url) });
  await assert.rejects(post(client), { url });
});

test("some answers of a node are no JSON", async () => {
  assert.equal(await new Client((await serve(200, "up 1")).url, "key").call("get", "/metrics", { parseAs: "text" }), "up 1");
  assert.equal(await post(new Client((await serve(204, "")).url, "key")), undefined);
  const lines = await serve(200, "1\n2\n", { "Content-Type": "application/x-ndjson" });
  assert.equal(await new Client(lines.url, "key").call("post", "/api/v1/batch-decisions", { body: { request: {} }, parseAs: "text" }), "1\n2\n");
});

test("what is no HTTP URL is refused at once", () => {
  for (const url of ["127.0.0.1:7070", "localhost:7070", "ftp://node", "http://", "http://node:port", ""]) {
    assert.throws(() => new Client(["http://node", url], "key"), /http:\/\/ or https:\/\//);
  }
});

test("a hung node leaves time for another", async (context) => {
  const urls = [(await serve(200, '"late"', {}, 600)).url, (await serve()).url];
  const now = Date.now();
  context.mock.method(Date, "now", () => now);
  for (const [timeout, expectedMs] of [[1, 500], [600, 3000]]) {
    // Only the first try expires.
    const signals = [AbortSignal.timeout(50), new AbortController().signal];
    const { mock } = context.mock.method(AbortSignal, "timeout", (_: number) => signals.shift());
    assert.equal(await new Client(urls, "key", { timeout }).call("get", "/api/v1/offers"), "ok");
    assert.deepEqual(mock.calls[0].arguments, [expectedMs]);
    mock.restore();
  }
});

test("a call that is long or cannot go elsewhere has all the time", async () => {
  const [slow, other] = [await serve(200, '"ok"', {}, LONGER_THAN_A_TRY), await serve()];
  const client = (urls = [slow.url, other.url]) => new Client(urls, "key", { timeout: 600 });
  await Promise.all([
    post(client()),
    client().call("get", "/api/v1/attributes"),
    post(client(), "/api/v1/import", {}, { "Idempotency-Key": "1" }),
    client([slow.url]).call("get", "/api/v1/offers"),
  ]);
  assert.deepEqual([slow.calls, other.calls], [4, 0]);
});

test("a later refusal does not hide that a try may have been applied", async () => {
  const client = new Client([(await refusing(503, "unknown")).url, (await refusing(401, "notApplied")).url], "key");
  await assert.rejects(post(client, "/api/v1/recommend", {}, { "Idempotency-Key": "1" }), { status: 401, outcome: "unknown" });
});

test("redemptions and merges are repeated without a key, and other writes are not", async () => {
  const urls = [(await refusing(503, "unknown")).url, (await serve()).url];
  for (const path of ["redemptions/hold", "redemptions/redeem", "profiles/ann/merge"]) {
    assert.equal(await post(new Client(urls, "key"), `/api/v1/${path}`), "ok");
  }
  await assert.rejects(post(new Client(urls, "key"), "/api/v1/profiles/merge"), { status: 503 });
});

test("a log that ends without the records of a node warns", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  // A node waits for its unreachable peer for as long as a short try lasts.
  const waiting = await serve(200, JSON.stringify({ items: [], nextCursor: "next", upToDate: true, unreachableNodes: ["n2"] }), {}, LONGER_THAN_A_TRY);
  const log = new Client([waiting.url, (await serve()).url], "key", { timeout: 600 }).decisionLog();
  for await (const record of log) assert.fail(record.id);
  assert.match(warn.mock.calls[0].arguments[0], /n2/);
  assert.equal(log.cursor, "next");
});
