/** Nodes that fail, and URLs that are no node. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { afterEach, test } from "node:test";
import { Client } from "../src/index.js";

const PROBLEM = { "Content-Type": "application/problem+json" };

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
