// The six SDKs, each set up by its snippet in docs/reference/tracking.md, and the shop that they send to.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { gunzipSync } from "node:zlib";

import { eventually } from "../sdks/test/cluster.js";
import { bundle, front } from "../sdks/test/front.js";
import { ORIGIN, openShop, readPage } from "../sdks/test/shop.js";
import { newPage, runIn, test } from "../sdks/test/visitors.js";

const HERE = fileURLToPath(new URL(".", import.meta.url));
export const ADDRESS = "https://offers.shop.example";

/** Returns the block of code in a page of the documentation that contains `text`. */
export function snippet(text, page = "reference/tracking.md") {
  const blocks = [...readPage(page).matchAll(/^```\w+\n(.*?)^```/gms)].map(([, code]) => code);
  return blocks.find((code) => code.includes(text)) ?? assert.fail(`${page} has no snippet with ${text}`);
}

// These programs follow a snippet. They read a list of calls, make them, and wait until the SDK has sent them.
const inNode = (flush) => `
for (const [method, { timestamp, ...members }] of await (await import("node:stream/consumers")).json(process.stdin)) {
  analytics[method](timestamp ? { ...members, timestamp: new Date(timestamp) } : members);
}
await analytics.${flush};`;
const IN_PYTHON = `
import datetime, json, sys
for method, members in json.load(sys.stdin):
    if "timestamp" in members:
        members["timestamp"] = datetime.datetime.fromisoformat(members["timestamp"])
    getattr(analytics, method)(**{name.replace("Id", "_id"): value for name, value in members.items()})
analytics.flush()`;
const NODE = [process.execPath, "--input-type=module", "-e"];
const PYTHON = [process.env.PYTHON, "-I", "-c"];

const sdk = (name, module, command, program) => ({ name, setup: snippet(module), command, program });
export const SEGMENT_NODE = sdk("Segment Node", "@segment/analytics-node", NODE, inNode("closeAndFlush({ timeout: 100_000 })"));
export const SEGMENT_PYTHON = sdk("Segment Python", "import segment.analytics", PYTHON, IN_PYTHON);
export const SEGMENT_PAGE = sdk("Segment page", "@segment/analytics-next");
export const RUDDER_NODE = sdk("RudderStack Node", "@rudderstack/rudder-sdk-node", NODE, inNode("flush()"));
export const RUDDER_PYTHON = sdk("RudderStack Python", "import rudderstack.analytics", PYTHON, IN_PYTHON);
export const RUDDER_PAGE = sdk("RudderStack page", "@rudderstack/analytics-js");
export const SERVERS = [SEGMENT_NODE, SEGMENT_PYTHON, RUDDER_NODE, RUDDER_PYTHON];
export const PAGES = [SEGMENT_PAGE, RUDDER_PAGE];

/** Returns the POST requests of this test. */
export const posts = () => front.calls.filter(({ method }) => method === "POST");
/** Returns the body of a request, without its compression. */
export const bodyOf = ({ body }) => (Buffer.isBuffer(body) ? JSON.parse(gunzipSync(body)) : body);
/** Returns the messages of this test, as they were on the wire. */
export const messages = () => posts().flatMap((call) => bodyOf(call).batch ?? [call.body]);

/** Lets Proffer apply the next POST requests, but replaces their answers. `null` breaks the connection. */
export function replaceAnswers(...answers) {
  front.intercept = async (call, send) => {
    const answer = await send();
    if (call.method !== "POST" || answers.length === 0) return answer;
    const other = answers.shift();
    return other && { ...other, headers: { ...answer.headers, ...other.headers } };
  };
}

/** Makes `calls`, each `[method, members]`, in a new process. `setup` replaces the SDK's snippet. */
async function send({ command: [file, ...options], program }, key, setup, calls) {
  const code = setup.replaceAll(ADDRESS, `http://${front.plainHost}`) + program;
  const running = promisify(execFile)(file, [...options, code], { cwd: HERE, env: { PROFFER_KEY: key }, timeout: 110_000 });
  running.child.stdin.end(JSON.stringify(calls));
  await running;
}

/** Opens the shop's page in a new browser. `page.send(method, ...arguments)` calls the SDK, and waits until Proffer has the message. */
async function visit(siteKey, setup) {
  const page = await newPage();
  const hosts = new Set();
  page.on("request", (request) => hosts.add(new URL(request.url()).host));
  // With only loopback, Chromium says that it is offline, and Segment's SDK would keep its events.
  await page.addInitScript(`Object.defineProperty(navigator, "onLine", { value: true })`);
  await page.clock.install();
  await page.goto(ORIGIN);
  await page.addScriptTag({ content: bundle(`${setup.replace('"shop"', `"${siteKey}"`)} window.analytics = analytics;`, HERE) });
  const accepted = () => posts().filter(({ answer }) => answer?.status === 200).length;
  const call = (method, ...args) => runIn(page, "await analytics[method](...args);", { method, args });
  async function send(...args) {
    const before = accepted();
    await call(...args);
    await eventually(() => assert.ok(accepted() > before, `Proffer has not accepted ${args[0]}`));
    return messages().at(-1);
  }
  return { call, send, hosts, clock: page.clock };
}

/** Opens a shop that shows a customer the offer Bike twice. The metric `spent` sums the orders, and `visits` counts page views. */
async function openTrackingShop(sdk) {
  const trackedEvents = ["page", "Promotion Viewed", "Promotion Clicked", "Order Completed", "Order Refunded"].map((event) => ({ event }));
  const site = { trackedEvents, traits: ["color", "size"], mergeOnSignIn: true };
  const shop = await openShop("kevel", { site, offers: [{ name: "Bike", caps: [{ scope: "profile", limit: 2 }] }] });
  const key = await shop.channelKey();
  await shop.call("/behavioral-metrics", { name: "visits", events: ["page"] });
  await shop.call("/behavioral-metrics?wait=all", { name: "spent", aggregation: "sum", events: ["Order Completed"] });
  const rejections = async () => (await shop.call("/decision-log")).items.filter(({ type }) => type === "rejection");
  return {
    ...shop,
    send: (calls, setup = sdk.setup) => send(sdk, key, setup, calls),
    visit: (setup = sdk.setup) => visit(shop.siteKey, setup),
    spent: async (customer) => (await shop.profile(customer))?.metrics.spent ?? 0,
    attributes: async (customer) => (await shop.profile(customer))?.attributes,
    /** Waits until the decision log has one rejection for each pattern, and no other. */
    expectRejections: (...patterns) =>
      eventually(async () => {
        const reasons = (await rejections()).map(({ reason }) => reason);
        assert.ok(reasons.length === patterns.length && patterns.every((pattern) => reasons.some((reason) => pattern.test(reason))), `${reasons}`);
      }),
  };
}

/** Adds a test for each of `sdks`. `body(shop, sdk)` gets a shop of its own. */
export function testEach(sdks, name, body) {
  for (const sdk of sdks) test(`${sdk.name}: ${name}`, async () => body(await openTrackingShop(sdk), sdk));
}
