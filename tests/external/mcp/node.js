// Starts a node with one channel, one offer with a code, and one customer.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after } from "node:test";
import { setTimeout } from "node:timers/promises";

export const PORT = Number(process.env.PORT ?? 18300);
const ORIGIN = `http://127.0.0.1:${PORT}`;
export const ENDPOINT = `${ORIGIN}/mcp`;

async function call(method, path, body) {
  const response = await fetch(`${ORIGIN}/api/v1/${path}`, {
    method,
    headers: { "X-API-Key": "proffer-dev-key", "Content-Type": "application/json" },
    body: JSON.stringify(body),
  });
  assert.ok(response.ok, `${path}: ${await response.clone().text()}`);
  return response.json();
}

/** Starts a node that stops after the last test. Returns an API key that may use every tool. */
export async function start() {
  const options = ["serve", "--dev", "--ephemeral", "--listen", `127.0.0.1:${PORT}`, "--peer", `127.0.0.1:${PORT + 1}`];
  const node = spawn(process.env.PROFFER_BIN, options, { stdio: "ignore" });
  process.on("exit", () => node.kill());
  after(() => node.kill() && once(node, "exit"));
  for (let tries = 0; !(await fetch(`${ORIGIN}/readyz`).catch(() => null))?.ok; tries++) {
    assert.ok(node.exitCode === null && tries < 600, "the node did not start");
    await setTimeout(100);
  }
  await call("POST", "channels", { name: "web" });
  const offer = await call("POST", "offers", { name: "Card", status: "active" });
  await call("POST", "code-pools", { name: "Spring", offerId: offer.id, kind: "shared", code: "SPRING", terms: { percent: 20 } });
  await call("PUT", "profiles/ann", { attributes: { age: 30 } });
  return (await call("POST", "api-keys", { name: "agent", roles: ["drafter", "customer-reader", "channel"] })).key;
}
