// Starts a demo of the binary `PROFFER_BIN`, and the browser `CHROMIUM`.

import { setTimeout as sleep } from "node:timers/promises";

import { chromium } from "playwright-core";

import { TIMEOUT_MS, api, launch } from "../../tests/harness/nodes.mjs";

export { DEV_KEY, api, launch, startNode } from "../../tests/harness/nodes.mjs";

export const startBrowser = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", timeout: TIMEOUT_MS });

/** Repeats `probe` until it gives something, for at most three minutes. */
export async function eventually(what, probe) {
  for (const until = Date.now() + 180_000; Date.now() < until; await sleep(200)) {
    const found = await probe().catch(() => null);
    if (found) return found;
  }
  throw new Error(`not within three minutes: ${what}`);
}

/** Runs `proffer` with these arguments until the demo has filled its screens. Returns its Studio's URL, its nodes, and a function that ends it. */
export async function startDemo(...args) {
  const demo = launch(args);
  const consoleUrl = await demo.waitForOutput(/^http.*\/console#.*(?=\n)/m);
  const nodes = Array.from(demo.output().matchAll(/kill -9 (\d+) +# (\S+)/g), ([, pid, url]) => ({ pid: Number(pid), url }));
  await demo.waitUntil("the first visitors", async () => {
    // This call asks every shard. Frequent calls would slow the visitors down.
    await sleep(500);
    const { items } = await api(new URL(consoleUrl).origin, "/api/v1/troubles");
    return items.some(({ kind }) => kind === "budgetEarly");
  });
  return { consoleUrl, nodes, stop: demo.stop };
}
