/** The choice among several nodes, against servers that only name themselves and a leader. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";
import { Client } from "../src/index.js";

/** Nodes n1 to n3. Each answers with its name, or drops the connection while it is `dropping`. */
async function startCluster(context: TestContext) {
  const state = { leader: "n2", dropping: "" };
  const servers = ["n1", "n2", "n3"].map((name) =>
    createServer((request, answer) => {
      if (state.dropping === name) return void request.socket.destroy();
      answer.writeHead(200, { "proffer-node": name, "proffer-leader": state.leader, connection: "close" });
      answer.end(JSON.stringify(name));
    }).listen(0, "127.0.0.1"),
  );
  await Promise.all(servers.map((server) => once(server, "listening")));
  context.after(() => servers.forEach((server) => server.close()));
  return { state, servers, urls: servers.map((server) => `http://127.0.0.1:${(server.address() as AddressInfo).port}`) };
}

/** Returns the node that answered for each customer. */
async function ask(client: Client, ...customers: string[]): Promise<unknown[]> {
  const nodes = [];
  for (const customerId of customers) nodes.push(await client.call("post", "/api/v1/recommend", { body: { customerId } }));
  return nodes;
}

test("new customers are spread, and known ones follow their leader", async (context) => {
  const { state, urls } = await startCluster(context);
  const client = new Client(urls, "key");
  assert.deepEqual((await ask(client, "ann", "ben", "cem")).sort(), ["n1", "n2", "n3"]);
  assert.deepEqual(await ask(client, "ann", "ben", "cem"), ["n2", "n2", "n2"]);
  for (const customerId of ["ann", "ben"]) {
    assert.equal(await client.call("get", "/api/v1/profiles/{customerId}", { params: { path: { customerId } } }), "n2");
    assert.equal(await client.call("get", "/api/v1/offers"), "n1");
  }
  state.leader = "n3";
  assert.deepEqual(await ask(client, "ann", "ann", "ann"), ["n2", "n3", "n3"]);
});

test("the key goes only to the given URLs", async (context) => {
  const { state, urls } = await startCluster(context);
  for (state.leader of ["n3", urls[2], new URL(urls[2]).host]) {
    const nodes = await ask(new Client(urls.slice(0, 2), "key"), "ann", "ann", "ann", "ann");
    assert.deepEqual(new Set(nodes), new Set(["n1", "n2"]));
  }
});

test("a call goes on to another node if the leader is down", async (context) => {
  const { servers, urls } = await startCluster(context);
  const client = new Client(urls, "key");
  await ask(client, "ann", "ben", "cem");
  await once(servers[1].close(), "close");
  assert.deepEqual(new Set(await ask(client, "ann", "ann", "ann")), new Set(["n1", "n3"]));
});

test("a call that the leader may have taken is not repeated elsewhere", async (context) => {
  const { state, urls } = await startCluster(context);
  const client = new Client(urls, "key");
  await ask(client, "ann", "ben", "cem");
  state.dropping = "n2";
  await assert.rejects(ask(client, "ann"), { outcome: "unknown" });
  assert.notDeepEqual(await ask(client, "ann"), ["n2"]);
});
