// Each official client connects, lists the tools, calls every tool, and sees a refusal.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { basename } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

import { start } from "./node.js";

const { endpoint, key } = await start();
const changes = [{ kind: "offers", set: { name: "Lounge pass", status: "active", priority: 90 } }];
const adults = { ruleType: "expression", config: { expression: "customer.age >= 18" } };

/** A tool, its arguments, and either a test of its result or a pattern of its refusal. */
const CALLS = [
  ["recommend", { customerId: "ann", channel: "web", idempotencyKey: "1" }, (got) => got.decisions[0].offerName === "Card"],
  ["explain", { customerId: "ann", channel: "web", offerId: "Card" }, (got) => got.proposed],
  ["search_offers", { text: "car" }, (got) => got.total === 1],
  ["report", { groupBy: "offer" }, (got) => Array.isArray(got.items)],
  ["count_audience", { rules: [adults] }, (got) => got.count === 1],
  ["draft_change_set", { name: "Launch", changes }, (got) => got.status === "draft"],
  ["simulate_change_set", { changes, profiles: { request: { channel: "web", limit: 1 } } }, (got) => got.changed === 1],
  ["check_code", { customerId: "ann", code: "spring", cartId: "1" }, (got) => got.terms.percent === 20],
  ["hold_code", { customerId: "ann", code: "SPRING", cartId: "1" }, (got) => got.valid],
  ["check_code", { customerId: "ann", code: "WINTER", cartId: "1" }, /The code is refused: invalid/],
  ["explain", { customerId: "ann", offerId: "Nothing" }, /offerId: no offer has this id or name/],
];
const calls = CALLS.map(([name, given]) => ({ name, arguments: given }));

function check({ protocol, tools, results }, expectedProtocol) {
  assert.equal(protocol, expectedProtocol);
  assert.deepEqual(new Set(tools), new Set(CALLS.map(([name]) => name)));
  for (const [index, [name, , expected]] of CALLS.entries()) {
    const { isError, content, structuredContent } = results[index];
    const isRefusal = expected instanceof RegExp;
    assert.equal(isError, isRefusal, `${name}: ${content[0].text}`);
    // The oldest clients show only the text.
    assert.ok(isRefusal ? expected.test(content[0].text) : expected(JSON.parse(content[0].text)), `${name}: ${content[0].text}`);
    assert.ok(isRefusal ? !structuredContent : expected(structuredContent), name);
  }
}

const sdk = async (name) => ({ ...(await import(`${name}/client/index.js`)), ...(await import(`${name}/client/streamableHttp.js`)) });
const current = await import("@modelcontextprotocol/client");

for (const [title, { Client, StreamableHTTPClientTransport }, options, expectedProtocol] of [
  ["@modelcontextprotocol/client", current, {}, "2025-11-25"],
  ["@modelcontextprotocol/client, auto", current, { versionNegotiation: { mode: "auto" } }, "2026-07-28"],
  ["@modelcontextprotocol/sdk 1.32", await sdk("@modelcontextprotocol/sdk"), {}, "2025-11-25"],
  // This version does not tell what it has negotiated.
  ["@modelcontextprotocol/sdk 1.12", await sdk("sdk-1.12"), {}, undefined],
]) {
  test(title, async () => {
    const [client, errors, results] = [new Client({ name: "check", version: "1" }, options), [], []];
    const transport = new StreamableHTTPClientTransport(new URL(endpoint), { requestInit: { headers: { "X-API-Key": key } } });
    client.onerror = (error) => errors.push(error);
    await client.connect(transport);
    const tools = (await client.listTools()).tools.map((tool) => tool.name);
    for (const call of calls) results.push(await client.callTool(call));
    assert.deepEqual(errors, []);
    check({ protocol: transport.protocolVersion, tools, results }, expectedProtocol);
    await client.close();
  });
}

for (const folder of process.env.PYTHONS.split(":").filter(Boolean)) {
  test(`mcp for ${basename(folder)}`, async () => {
    const { stdout } = await promisify(execFile)(`${folder}/bin/python`, ["-B", "client.py", endpoint, key, JSON.stringify(calls)]);
    check(JSON.parse(stdout), basename(folder).startsWith("python-1.") ? "2025-11-25" : "2026-07-28");
  });
}
