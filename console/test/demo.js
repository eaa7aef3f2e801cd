// Starts a demo of the binary `PROFFER_BIN`, and the browser `CHROMIUM`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { chromium } from "playwright-core";

export const DEV_KEY = "proffer-dev-key";
export const BINARY = process.env.PROFFER_BIN ?? "../target/debug/proffer";

export const startBrowser = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });

/** Repeats `probe` until it gives something, for at most three minutes. */
export async function eventually(what, probe) {
  for (const until = Date.now() + 180_000; Date.now() < until; await sleep(200)) {
    const found = await probe().catch(() => null);
    if (found) return found;
  }
  throw new Error(`not within three minutes: ${what}`);
}

/** Calls a node. A body makes it a POST, unless `method` says otherwise. */
export async function api(url, path, body, method = body ? "POST" : "GET") {
  const headers = { "X-API-Key": DEV_KEY, "Content-Type": "application/json" };
  const answer = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
  if (!answer.ok) throw new Error(`${method} ${path}: ${await answer.text()}`);
  return answer.json();
}

/** Runs `proffer` with these arguments until the demo has filled its screens. Returns its console's URL, its nodes, and a function that ends it. */
export async function startDemo(...args) {
  const demo = spawn(BINARY, args, { stdio: ["ignore", "pipe", "ignore"] });
  const [ended, nodes] = [once(demo, "exit"), []];
  process.on("exit", () => demo.kill());
  for await (const line of createInterface({ input: demo.stdout })) {
    const [, pid, url] = /kill -9 (\d+) +# (\S+)/.exec(line) ?? [];
    if (pid) nodes.push({ pid: Number(pid), url });
    if (!line.includes("/console#")) continue;
    const troubles = async () => (await api(new URL(line).origin, "/api/v1/troubles")).items;
    await eventually("the first visitors", async () => (await troubles()).some(({ kind }) => kind === "budgetEarly"));
    return { consoleUrl: line, nodes, stop: () => demo.kill() && ended };
  }
  throw new Error("the demo ended before it named its console");
}

/** Starts an empty node with these more options. Returns its URL, and a function that ends it. */
export async function startNode(...args) {
  const node = spawn(BINARY, ["serve", "--dev", "--ephemeral", "--listen", "127.0.0.1:0", ...args], { stdio: ["ignore", "pipe", "ignore"] });
  const ended = once(node, "exit");
  const kill = () => node.kill();
  process.on("exit", kill);
  for await (const line of createInterface({ input: node.stdout })) {
    const [, url] = /^listening on (\S+)/.exec(line) ?? [];
    if (url) return { url, stop: () => process.off("exit", kill) && kill() && ended };
  }
  throw new Error("the node ended before it listened");
}
