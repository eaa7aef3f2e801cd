// Visitors of a shop. Each runs the scripts of the guide with an unmodified SDK.

import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { test as nodeTest } from "node:test";
import { promisify } from "node:util";

import kevelSdk from "@adzerk/decision-sdk";
import { chromium } from "playwright-core";

import { front } from "./front.js";
import { ORIGIN } from "./shop.js";

export const [NEW_ALLOY, OLD_ALLOY] = ["2.33.1", "2.19.2"];
const AsyncFunction = (async () => {}).constructor;
let browser;

/** A page that waits for ever fails its test, and the next test starts. */
export const test = (name, body) => nodeTest(name, { timeout: 600_000 }, body);

export async function startBrowser() {
  const rules = [...["*.example", "adobedc.demdex.net"].map((host) => `MAP ${host} 127.0.0.1:${front.port}`), "MAP * ~NOTFOUND"];
  const args = [`--host-resolver-rules=${rules}`, "--ignore-certificate-errors", "--no-proxy-server"];
  browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args });
}
export const closeVisitors = () => Promise.all(browser.contexts().map((context) => context.close()));
export const stopBrowser = () => browser?.close();

const withoutTags = (html) => html?.replace(/<[^>]*>/g, "");

/** Opens a page in a browser without cookies. */
export async function newPage() {
  const page = await (await browser.newContext()).newPage();
  page.setDefaultTimeout(60_000);
  return page;
}

/** Runs `code` in a page as the body of an async function, with the members of `names` as variables. */
export const runIn = (page, code, names = {}) => page.evaluate(`(async ({ ${Object.keys(names)} }) => { ${code} })(${JSON.stringify(names)})`);

/** Returns a visitor whose page has configured alloy. `config` changes the guide's options; `null` removes one. */
export async function alloyVisitor(shop, version = NEW_ALLOY, { config = {}, origin = ORIGIN, cookies = [] } = {}) {
  const page = await newPage();
  await page.context().addCookies(cookies);
  let isFresh;
  const visitor = {
    page,
    run: (code, names) => runIn(page, code, names),
    follow: (heading, names) => visitor.run(shop.snippet(heading), names),
    alloy: (command, options) => visitor.run("return alloy(command, options)", { command, options: options ?? {} }),
    /** Asks for scopes, and returns the propositions. */
    ask: async (decisionScopes = ["hero"], more) => (await visitor.alloy("sendEvent", { decisionScopes, ...more })).propositions,
    /** Sends a notification. */
    tell: (eventType, decisioning, more) => visitor.alloy("sendEvent", { xdm: { eventType, _experience: { decisioning } }, ...more }),
    hero: () => page.textContent("#hero"),

    async load() {
      await page.goto(`${origin}/alloy-${version}`);
      const alloy = `const alloy = (command, options) =>
        window.alloy(command, Object.fromEntries(Object.entries({ ...options, ...config }).filter(([, value]) => value !== null)));`;
      await visitor.run(alloy + shop.snippet("Point the SDK at Proffer"), { config });
      isFresh = true;
    },
    /** Views the shop's page, and returns the text of its offer. */
    async view() {
      if (!isFresh) await visitor.load();
      isFresh = false;
      await visitor.follow("Show an offer");
      return visitor.hero();
    },
    click: () => page.click("#hero b"),
    customer: async () => shop.visitorProfile((await visitor.alloy("getIdentity")).identity.ECID),
  };
  await visitor.load();
  return visitor;
}

/** Returns Kevel's client in this process, with the guide's options and `options`. */
export function kevelClient(shop, options) {
  function Client(ofGuide) {
    return new kevelSdk.Client({ ...ofGuide, protocol: "http", host: front.plainHost, ...options });
  }
  return new Function("Client", `${shop.snippet("Point the SDK at Proffer")} return client;`)(Client);
}

/** Runs `code` in this process as the body of an async function, with the members of `names` as variables. */
export const runHere = (code, names) => new AsyncFunction(...Object.keys(names), code)(...Object.values(names));

/** Returns a visitor for whom a server calls Kevel's SDK. */
export async function kevelNodeVisitor(shop, userKey = randomUUID(), options = {}) {
  const client = kevelClient(shop, options);
  const visitor = {
    async view() {
      let shown;
      visitor.ad = await runHere(`${shop.snippet("Show an offer")} return ad;`, { client, userKey, show: (html) => (shown = html) });
      return withoutTags(shown);
    },
    follow: (heading) => runHere(shop.snippet(heading), { client, ad: visitor.ad }),
    /** Returns the address at which the visitor arrives. */
    click: async () => (await client.pixels.fire({ url: visitor.ad.clickUrl })).location,
    customer: async () => shop.visitorProfile(userKey),
  };
  return visitor;
}

/** Returns a visitor whose page calls Kevel's SDK. */
export async function kevelBrowserVisitor(shop, userKey = randomUUID(), { origin = ORIGIN } = {}) {
  const page = await newPage();
  const start = `const { Client } = AdzerkDecisionSdk; ${shop.snippet("Point the SDK at Proffer")}`;
  const show = `const show = (innerHTML, href) =>
    document.querySelector("#hero").replaceChildren(Object.assign(document.createElement("a"), { href, innerHTML }));`;
  const visitor = {
    page,
    run: (code, names) => runIn(page, start + code, names),
    async view() {
      await page.goto(`${origin}/kevel`);
      visitor.ad = await visitor.run(`${show} ${shop.snippet("Show an offer")} return ad;`, { userKey });
      return page.textContent("#hero");
    },
    follow: (heading) => visitor.run(shop.snippet(heading), { ad: visitor.ad }),
    async click() {
      await page.click("#hero a");
      await page.waitForURL((url) => url.pathname !== "/kevel");
      return page.url();
    },
    customer: async () => shop.visitorProfile(userKey),
  };
  return visitor;
}

/** Runs Python with Kevel's SDK and the guide's `client`, and returns what it prints. An exception prints its type. */
export async function python(shop, code) {
  const start = shop.snippet("Point the SDK at Proffer", "python").replace("https://offers.shop.example", `http://${front.plainHost}`);
  const script = `import sys
sys.excepthook = lambda kind, *_: print(kind.__name__)
from adzerk_decision_sdk import Client, DecisionRequest, Placement, User
${start}
${code}`;
  const { stdout } = await promisify(execFile)(process.env.PYTHON, ["-I", "-c", script]).catch((failure) => failure);
  return stdout.trim();
}
