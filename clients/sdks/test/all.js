// Runs all tests in one process, one after the other. They share one cluster and one browser.

import { after, afterEach, before, beforeEach } from "node:test";

import { startCluster, stopCluster } from "./cluster.js";
import { front } from "./front.js";
import { closeVisitors, startBrowser, stopBrowser } from "./visitors.js";

before(async () => {
  await front.start();
  await startBrowser();
  await startCluster();
});
beforeEach(front.reset);
afterEach(closeVisitors);
after(async () => {
  await stopBrowser();
  front.stop();
  await stopCluster();
});

for (const file of ["caps", "alloy", "kevel", "behaviors"]) await import(`./${file}.test.js`);
