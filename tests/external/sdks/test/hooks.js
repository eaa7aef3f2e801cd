// Starts the cluster, its load balancer and the browser before the first test, and stops them after the last. `tests/external/tracking` uses them too.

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
