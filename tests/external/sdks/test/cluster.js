// Three processes of the binary `PROFFER_BIN`, with their data in a temporary folder.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { DEV_KEY, startNode } from "../../../harness/nodes.mjs";

export const folder = mkdtempSync(join(tmpdir(), "proffer-sdks-"));
const nodes = [];

process.on("exit", () => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));

/** Repeats `probe` until it throws nothing, for at most three minutes. Returns its result. */
export async function eventually(probe) {
  for (const until = Date.now() + 180_000; ; await sleep(40)) {
    try {
      return await probe();
    } catch (error) {
      if (Date.now() > until) throw error;
    }
  }
}

let turn = 0;
/** Returns the next node in turn that is in service, as a load balancer would. */
export function nextNode() {
  const serving = nodes.filter((node) => node.isServing);
  return serving[turn++ % serving.length];
}

/** Calls a node with a key, and repeats the call after a 503. A body makes it a POST. A 404 of a GET is `null`. */
export async function api(path, body, { method = body ? "POST" : "GET", key = DEV_KEY } = {}) {
  const headers = { "X-API-Key": key, "Content-Type": "application/json" };
  const answer = await eventually(async () => {
    const answer = await fetch(nextNode().url + path, { method, headers, body: JSON.stringify(body) });
    if (answer.status === 503) throw new Error(`${method} ${path}: ${await answer.text()}`);
    return answer;
  });
  const text = await answer.text();
  if (answer.status === 404 && method === "GET") return null;
  if (!answer.ok) throw new Error(`${method} ${path}: ${text}`);
  return text ? JSON.parse(text) : null;
}

/** Waits until every node in service is ready, and knows a leader in service for every group. */
export async function settled() {
  const serving = nodes.filter((node) => node.isServing);
  const isSettled = ({ leader, voters, target }) => serving.some(({ name }) => name === leader) && voters.length === 3 && !target;
  for (const node of serving) await node.ready();
  await eventually(async () => {
    // Each call goes to the next node.
    for (const { shards } of await Promise.all(serving.map(() => api("/cluster/shards")))) {
      if (!shards.every(isSettled)) throw new Error(`the groups are not settled: ${JSON.stringify(shards)}`);
    }
  });
}

export async function startCluster() {
  for (const name of ["n1", "n2", "n3"]) {
    const entrance = nodes.length === 0 ? ["--shards", "4"] : ["--join", nodes[0].peer];
    const node = await startNode("--data", join(folder, name), "--timing", "slow", "--trusted-proxies", "127.0.0.1/32", ...entrance);
    nodes.push({ ...node, name, isServing: true });
  }
  await settled();
}

/** Kills a node with SIGKILL. */
export async function kill(name) {
  const node = nodes.find((node) => node.name === name);
  node.isServing = false;
  await node.kill();
}

/** Starts the killed nodes again. */
export async function heal() {
  for (const node of nodes.filter((node) => !node.isServing)) {
    await node.start();
    node.isServing = true;
  }
  await settled();
}

export const stopCluster = () => Promise.all(nodes.map(({ name }) => kill(name)));
