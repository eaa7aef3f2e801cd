// Clicks through the demo's shop, and runs the page of the guide, against real nodes. The shop's tests run in order.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, afterEach, before, test } from "node:test";

import axe from "axe-core";

import { api, eventually, launch, startBrowser, startNode } from "./demo.js";
import { extendTimeouts, menu, sees, settled } from "./page.js";

const [COLD_BREW, TEA, PASTRIES] = ["Cold brew, buy one get one", "Afternoon tea, buy one get one", "€2 off pastries"];
const [VOUCHER, FALLBACK] = ["A free coffee", "Meet our roaster"];

let browser, demo, shopUrl, origin;
const faults = [];

before(async () => {
  demo = launch(["demo", "--listen", "127.0.0.1:0"]);
  browser = await startBrowser();
  shopUrl = await demo.waitForOutput(/^http.*\/demo\/shop$/m);
  origin = new URL(shopUrl).origin;
});

after(() => Promise.all([browser?.close(), demo?.stop()]));

afterEach(async () => {
  await Promise.all(browser.contexts().map((context) => context.close()));
  assert.deepEqual(faults.splice(0), []);
});

async function newPage(viewport = { width: 1280, height: 800 }) {
  const page = await (await browser.newContext({ viewport })).newPage();
  await extendTimeouts(page);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("console", (message) => message.text().includes("Content Security Policy") && faults.push(message.text()));
  return page;
}

/** Does something that makes a decision, and waits until the node has the impressions of `count` offers. */
async function view(page, count, action) {
  let seen = 0;
  const impressions = page.waitForResponse((response) => response.url().endsWith("/events") && response.ok() && ++seen === count);
  await Promise.all([impressions, action()]);
  return page.locator("[data-proffer] h2").allTextContents();
}

const press = (page, name) => view(page, 2, () => page.getByRole("button", { name }).click());
const note = (page) => page.getByRole("status").textContent();

/** Runs axe, checks the width, and writes a picture to the folder `PICTURES`. */
async function inspect(page, picture) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => axe.run({ preload: false }));
  assert.deepEqual(
    violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)),
    [],
  );
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${picture}.png`, fullPage: true });
}

test("the demo's Studio leads to the shop, and shows steady results, a currency and no false alarm", async () => {
  const page = await newPage();
  await page.goto(`${origin}/console#/demo`);
  assert.equal(origin + (await page.getByRole("link", { name: "Open the shop" }).getAttribute("href")), shopUrl);
  await page.getByRole("columnheader", { name: "Revenue (EUR)" }).waitFor();
  await settled(page);
  await inspect(page, "demo-welcome");

  const trends = await page.locator(".trend").allTextContents();
  assert.ok(trends.length >= 10 && trends.every((trend) => /^[+−]?\d\d?%$/.test(trend)), trends.join(" "));

  // One budget is too small on purpose, and the weakest offers do lose every ranking.
  const { items } = await api(origin, "/api/v1/troubles");
  assert.deepEqual(
    items.filter(({ kind }) => !["budgetEarly", "neverChosen"].includes(kind)),
    [],
  );

  await menu(page, "Flows");
  await sees(page, "Channel mobile");
  assert.equal(await page.getByText("Not routed").count(), 0);

  await menu(page, "Experiments");
  await sees(page, "Revenue per customer (EUR)");
  assert.equal(await page.getByText("No request is routed").count(), 0);
});

test("a visitor reaches the caps and gets the fallback, and three visitors use up the global cap", async () => {
  const page = await newPage();
  const views = [await view(page, 2, () => page.goto(shopUrl))];
  await inspect(page, "shop");
  views.push(await view(page, 2, () => page.reload()));
  while (views.length < 5) views.push(await press(page, "Next page"));
  // Fatigue makes the two drinks take turns.
  assert.deepEqual(
    views.map(([hero]) => hero),
    [COLD_BREW, TEA, COLD_BREW, TEA, FALLBACK],
  );
  assert.deepEqual(views.map(([, side]) => side).sort(), [VOUCHER, FALLBACK, FALLBACK, PASTRIES, PASTRIES]);
  assert.match(await note(page), /the fallback offer steps in/);
  assert.deepEqual(await page.locator("#caps .seen").allTextContents(), ["2 of 2", "2 of 2", "2 of 2", "1 of 3"]);
  await inspect(page, "shop-fallback");

  // A unit may have to move to the visitor's shard first.
  const getsVoucher = async (name) => (await press(page, name))[1] === VOUCHER;
  for (let given = 1; given < 3; given++) {
    if (!(await getsVoucher("New visitor"))) await eventually("a free coffee", () => getsVoucher("Next page"));
  }
  assert.deepEqual(await press(page, "New visitor"), [COLD_BREW, PASTRIES]);
  assert.match(await note(page), /free coffees are gone/);
  const { spent, reserved } = await api(origin, `/api/v1/offers/${VOUCHER}/budget`);
  assert.deepEqual({ spent, reserved }, { spent: 3, reserved: 0 });

  await page.getByRole("link", { name: "Ask the Studio why" }).click();
  await page.getByRole("button", { name: "Use the key of a demo" }).click();
  await page.locator("main").getByText(COLD_BREW).first().waitFor();
});

test("the shop fits a phone, works as localhost, and reports a click", async () => {
  const page = await newPage({ width: 390, height: 800 });
  await view(page, 2, () => page.goto(shopUrl.replace("127.0.0.1", "localhost")));
  await inspect(page, "shop-phone");
  await view(page, 1, () => page.getByRole("button", { name: "Get two" }).click());
  const visitor = await page.evaluate(() => localStorage.getItem("proffer:visitor"));
  assert.match(JSON.stringify(await api(origin, `/api/v1/profiles/visitor:demo-shop:${visitor}/export`)), /"click"/);
});

test("the checkout holds, releases, redeems and refunds a code, and shows each refusal", async () => {
  const page = await newPage();
  await page.goto(shopUrl);
  const checkout = page.getByRole("dialog");
  const step = async (name, message, total) => {
    await checkout.getByRole("button", { name, exact: true }).click();
    await checkout.getByText(message).waitFor();
    assert.equal(await checkout.locator(".total").textContent(), `€${total}`);
  };
  const buy = async (code) => {
    await page.keyboard.press("Escape");
    await page.getByRole("button", { name: "Buy" }).first().click();
    await checkout.getByLabel("Promotion code").fill(code);
  };
  await buy("winter");
  await checkout.getByText("with the code WELCOME").waitFor();
  await step("Check code", "This code is not valid.", "3.80");
  await buy("welcome");
  await step("Go to payment", "is held", "3.04");
  await inspect(page, "shop-checkout");
  await step("Cancel", "is canceled", "3.80");
  const pay = () => step("Go to payment", "is held", "3.04").then(() => step("Pay", "Thank you", "3.04"));
  await pay();
  await step("Refund", "is refunded", "3.04");
  await buy("welcome");
  await pay();
  await buy("welcome");
  await step("Check code", "has reached the limit", "3.80");
  const { spent, reserved } = await api(origin, "/api/v1/offers/Welcome discount/budget");
  assert.deepEqual({ spent, reserved }, { spent: 1, reserved: 0 });
});

test("the shop shows its own content if the node does not answer", async () => {
  const page = await newPage();
  await page.route("**/decide", (route) => route.abort());
  await page.goto(shopUrl);
  await page.getByText("Proffer did not answer").waitFor();
  assert.deepEqual(await page.locator("[data-proffer] h2").allTextContents(), ["Good coffee, close by", "Baked this morning"]);
});

test("the page of the guide shows what the guide says", async (t) => {
  const { url: node, kill } = await startNode("--shards", "2");
  t.after(kill);
  assert.equal((await fetch(`${node}/demo/shop`)).ok, false);
  const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end(blocks("html"))).listen(0, "127.0.0.1");
  t.after(() => (server.close(), server.closeAllConnections()));
  await once(server, "listening");
  const site = `http://localhost:${server.address().port}`;
  const guide = readFileSync(new URL("../../docs/guide/call-it-from-your-web-page.md", import.meta.url), "utf8");
  const local = guide.replaceAll("http://127.0.0.1:7070", node).replaceAll("http://localhost:8000", site);
  const blocks = (language) => Array.from(local.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms")), ([, code]) => code).join("");
  const [token] = /pfc_[^"]+/.exec(execFileSync("bash", ["-euo", "pipefail", "-c", blocks("sh")], { encoding: "utf8" }));

  const page = await newPage();
  for (const text of ["Free delivery today", "Free delivery today", "See what is new"]) {
    await view(page, 1, () => page.goto(site));
    assert.equal(await page.locator("[data-proffer]").textContent(), text);
  }

  const signIn = async ([node, customer]) =>
    void (await import(`${node}/web/v1/proffer.js`)).connect({ site: "shop", customer, storage: false }).decide(["hero"]);
  await view(page, 1, () => page.evaluate(signIn, [node, token]));
  await view(page, 1, () => page.getByRole("link", { name: "Free delivery today" }).click());
  assert.match(JSON.stringify(await api(node, "/api/v1/profiles/ann/export")), /"click"/);
});
