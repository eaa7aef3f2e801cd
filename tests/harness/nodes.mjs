// Starts the binary `PROFFER_BIN` for the JavaScript and TypeScript tests, and calls its nodes.

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const BINARY = process.env.PROFFER_BIN ?? fileURLToPath(new URL("../../target/debug/proffer", import.meta.url));
export const DEV_KEY = "proffer-dev-key";
/** This limit ends a test that hangs. A slow machine must never reach it. */
export const TIMEOUT_MS = 600_000;
const POLL_MS = 50;

/** Each child process, with the signal that it gets when the tests exit. */
const children = new Map();
process.on("exit", () => children.forEach((signal, child) => child.kill(signal)));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

// The system gives higher ports to outgoing connections, so none of them takes the port of a node that is down.
let nextPort = randomInt(11_000, 30_000);

async function freeAddress() {
  const port = nextPort++;
  const server = createServer().listen(port, "127.0.0.1");
  try {
    await once(server, "listening");
  } catch (error) {
    if (error.code === "EADDRINUSE") return freeAddress();
    throw error;
  }
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

/** Runs `proffer` until `stop` sends it `signal`. A demo needs SIGTERM to remove its nodes and files. */
export function launch(args, signal = "SIGTERM") {
  const child = spawn(BINARY, args, { stdio: ["ignore", "pipe", "pipe"] });
  children.set(child, signal);
  let output = "";
  let log = "";
  child.stdout.setEncoding("utf8").on("data", (text) => (output += text));
  child.stderr.setEncoding("utf8").on("data", (text) => (log = (log + text).slice(-4000)));
  const exited = once(child, "exit");

  async function stop() {
    child.kill(signal);
    await exited;
  }

  /** Repeats `probe` until it returns something, and ignores its errors. Fails at once if the process exits. */
  async function waitUntil(what, probe) {
    const deadline = Date.now() + TIMEOUT_MS;
    const isRunning = () => child.exitCode === null && child.signalCode === null;
    while (isRunning() && Date.now() < deadline) {
      const found = await probe().catch(() => null);
      if (found) return found;
      await sleep(POLL_MS);
    }
    const reason = isRunning() ? "Timed out" : `Exit status ${child.exitCode ?? child.signalCode} while`;
    await stop();
    throw new Error(`${reason} waiting for ${what}: proffer ${args.join(" ")}\n${log}`);
  }

  /** Returns the first text on standard output that matches `pattern`. */
  const waitForOutput = (pattern) => waitUntil(`the output ${pattern}`, async () => pattern.exec(output)?.[0]);

  return { output: () => output, waitUntil, waitForOutput, stop };
}

/** Returns a node that is ready. Without `--data`, it keeps its data in memory. After `kill`, `start` brings it back at the same addresses. */
export async function startNode(...options) {
  const address = await freeAddress();
  const peer = await freeAddress();
  const url = `http://${address}`;
  const storage = options.includes("--data") ? [] : ["--ephemeral"];
  let running;

  const ready = () => running.waitUntil("readiness", async () => (await fetch(`${url}/readyz`)).ok);

  async function start() {
    running = launch(["serve", "--dev", "--listen", address, "--peer", peer, ...storage, ...options], "SIGKILL");
    await running.waitForOutput(/^listening on /m);
    await ready();
  }

  await start();
  return { url, peer, start, ready, kill: () => running.stop() };
}

/** Calls a node, and returns its JSON. A body makes the call a POST. Repeats a call that a busy node refuses, if that is safe. */
export async function api(url, path, body, method = body ? "POST" : "GET") {
  const headers = { "X-API-Key": DEV_KEY, "Content-Type": "application/json" };
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(POLL_MS)) {
    const answer = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
    if (answer.ok) return answer.json();
    const text = await answer.text();
    const mayRepeat = answer.status === 503 && (method !== "POST" || JSON.parse(text).outcome === "notApplied");
    if (!mayRepeat || Date.now() > deadline) throw new Error(`${method} ${path}: ${text}`);
  }
}
