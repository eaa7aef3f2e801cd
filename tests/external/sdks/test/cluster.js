// Three processes of the binary `PROFFER_BIN`, with their data in a temporary folder.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const BINARY = process.env.PROFFER_BIN;
export const folder = mkdtempSync(join(tmpdir(), "proffer-sdks-"));
const DEV_KEY = "proffer-dev-key";
const nodes = [];

process.on("exit", () => {
  for (const node of nodes) node.process?.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Repeats `probe` until it throws nothing, for at most 40 seconds. Returns its result. */
export async function eventually(probe) {
  for (const until = Date.now() + 40_000; ; await sleep(40)) {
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

/** Finds a free port below those that the system hands out, so that no connection takes it while its node is down. */
async function freePort() {
  const port = 10_000 + Math.floor(Math.random() * 20_000);
  const server = createServer().listen(port, "127.0.0.1");
  await once(server, "listening");
  await once(server.close(), "close");
  return port;
}

async function ready(node) {
  const answer = await fetch(`${node.url}/readyz`).catch(() => null);
  if (!answer?.ok) throw new Error(`${node.name} is not ready:\n${readFileSync(node.log, "utf8").slice(-2000)}`);
}

async function start(node) {
  node.process = spawn(BINARY, node.args, { stdio: ["ignore", "ignore", openSync(node.log, "a")] });
  await eventually(() => ready(node));
  node.isServing = true;
}

/** Waits until every node in service is ready, and knows a leader in service for every group. */
export const settled = () =>
  eventually(async () => {
    const serving = nodes.filter((node) => node.isServing);
    for (const node of serving) {
      await ready(node);
      const { shards } = await api("/cluster/shards");
      const isSettled = ({ leader, voters, target }) => serving.some(({ name }) => name === leader) && voters.length === 3 && !target;
      if (!shards.every(isSettled)) throw new Error(`the groups are not settled: ${JSON.stringify(shards)}`);
    }
  });

export async function startCluster() {
  for (const name of ["n1", "n2", "n3"]) {
    const [listen, peer] = [`127.0.0.1:${await eventually(freePort)}`, `127.0.0.1:${await eventually(freePort)}`];
    const entrance = nodes.length === 0 ? ["--shards", "4"] : ["--join", nodes[0].peer];
    const args = ["serve", "--dev", "--listen", listen, "--peer", peer, "--data", join(folder, name), ...entrance];
    args.push("--timing", "slow", "--trusted-proxies", "127.0.0.1/32");
    nodes.push({ name, peer, args, url: `http://${listen}`, log: join(folder, `${name}.log`) });
    await start(nodes.at(-1));
  }
  await settled();
}

/** Kills a node with SIGKILL. */
export async function kill(name) {
  const node = nodes.find((node) => node.name === name);
  node.isServing = false;
  node.process.kill("SIGKILL");
  await once(node.process, "exit");
}

/** Starts the killed nodes again. */
export async function heal() {
  for (const node of nodes.filter((node) => !node.isServing)) await start(node);
  await settled();
}

export function stopCluster() {
  return Promise.all(nodes.filter((node) => node.process.exitCode === null && !node.process.signalCode).map(({ name }) => kill(name)));
}
