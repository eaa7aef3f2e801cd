// Creates code pools in the Studio, and reads how their codes are used.

import assert from "node:assert/strict";
import { afterEach, beforeEach, after, before, test } from "node:test";

import { api, eventually, startBrowser, startNode } from "../demo.js";
import { choose, click, closePages, fill, inspect, menu, newPage, sees, settled, signIn } from "../page.js";

let browser, node, page;

before(async () => (browser = await startBrowser()));
after(() => browser?.close());

const call = (path, body) => api(node.url, `/api/v1/${path}`, body);

beforeEach(async () => {
  node = await startNode();
  await call("offers", { name: "Sale", status: "active" });
  page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console`);
  await signIn(page);
});

afterEach(() => closePages(browser).finally(node.kill));

async function publish() {
  await click(page, "button", "Review changes");
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
}

async function open(list, name) {
  await menu(page, list);
  await click(page, "link", name);
}

async function startPool(type) {
  await menu(page, "Code pools");
  await sees(page, "No code pool yet");
  await inspect(page, "pools-empty");
  await click(page, "link", "+ New Code Pool");
  await fill(page, "Name", "Spring");
  await choose(page, "Offer", "Sale");
  await fill(page, "Code", "SPRING");
  await choose(page, "Type", type);
  await fill(page, "Percent", "20");
}

/** Waits until the pool's page shows these figures. */
const figuresAre = (...values) =>
  page.waitForFunction((text) => [...document.querySelectorAll(".figures dd")].map((dd) => dd.textContent).join() === text, values.join());

test("a shared code gets a limit, and its page shows what is redeemed, held and left", async () => {
  await open("Offers", "Sale");
  await page.getByText("Pacing and other caps").click();
  await click(page, "button", "+ Cap");
  const cap = page.getByRole("group", { name: /per customer|in total/ });
  await choose(cap, "Scope", "All together");
  await fill(cap, "Limit", "10");
  await fill(cap, "Count on", "redemption");
  await sees(page, "At most 10 redemptions in total.");
  await publish();
  await startPool("Shared: one code for all");
  await fill(page, "Code", "SPRING");
  await publish();

  for (const [customerId, step] of Object.entries({ ann: "redeem", bob: "redeem", cat: "hold" }))
    await call(`redemptions/${step}`, { customerId, code: "spring", cartId: customerId, orderId: customerId });
  await open("Code pools", "Spring");
  await figuresAre(2, 1, 7);
  await inspect(page, "pool-shared");
  await open("Offers", "Sale");
  await sees(page, "reserved for carts.");
  await menu(page, "Reports");
  await eventually("the report", async () => (await call("reports")).items[0].redemptions === 2);
  await click(page, "button", "Update");
  await page.getByRole("button", { name: "Redemptions 2" }).waitFor();
  await page.getByRole("columnheader", { name: "Redemptions" }).waitFor();
  await inspect(page, "pool-report");
});

test("an import names wrong lines, and does not conflict with an edit of its pool", async () => {
  await startPool("Imported from a list");
  await publish();
  await open("Code pools", "Spring");
  const upload = async (text) => {
    await page.getByLabel("List of codes").setInputFiles({ name: "codes.csv", mimeType: "text/csv", buffer: Buffer.from(text) });
    await click(page, "button", "Import codes");
  };
  await upload("code\nA-1\na-1\nB 2\n");
  await sees(page, /^line 3 repeats the code on line 2/);
  await inspect(page, "pool-import");
  await upload("code\nA-1\nB-2\n");
  await sees(page, "Imported 2 codes.");
  await call("recommend", { customerId: "ann" });
  await figuresAre("1 of 2");
  await fill(page, "Percent", "25");
  await publish();
});

test("generated codes appear as a count, and never as a budget", async () => {
  await call("code-pools", { name: "Spring", offerId: "Sale", kind: "generated" });
  await eventually("a code", async () => (await call("recommend", { customerId: "ann" })).count);
  await menu(page, "Code pools");
  await inspect(page, "pools");
  await click(page, "link", "Spring");
  await figuresAre(1);
  await open("Offers", "Sale");
  await sees(page, "Proposed");
  await settled(page);
  assert.doesNotMatch(await page.locator("main").textContent(), /1,000,000,000/);
  await menu(page, "Budgets");
  await sees(page, "No budgets");
});
