// Opens the Studio in Chromium, and watches for what no test may cause.

import assert from "node:assert/strict";

import axe from "axe-core";

import { DEV_KEY } from "./demo.js";

export const STEP_TIMEOUT_MS = 120_000;

/** What no test may cause: a violation of the policy, an error of a script, a dialog, or a request to a host that is not allowed. */
const faults = [];

/** Closes all pages, and fails if one of them had a fault. */
export async function closePages(browser) {
  await Promise.all(browser.contexts().map((context) => context.close()));
  assert.deepEqual(faults.splice(0), []);
}

/** Gives each step of a test, and each call of the page itself, enough time for a slow or busy machine. */
export async function extendTimeouts(page) {
  page.setDefaultTimeout(STEP_TIMEOUT_MS);
  await page.addInitScript((leastMs) => {
    const timeout = AbortSignal.timeout.bind(AbortSignal);
    AbortSignal.timeout = (ms) => timeout(Math.max(ms, leastMs));
  }, STEP_TIMEOUT_MS / 2);
}

/** Returns a page that may call only `origins`. */
export async function newPage(browser, origins, options = {}) {
  const page = await (await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options })).newPage();
  await extendTimeouts(page);
  await page.exposeFunction("reportViolation", (violation) => faults.push(violation));
  await page.addInitScript(() =>
    addEventListener("securitypolicyviolation", (event) => self === top && reportViolation(`${event.violatedDirective}: ${event.sourceFile}`)),
  );
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("request", (request) => origins.some((origin) => request.url().startsWith(`${origin}/`)) || faults.push(request.url()));
  return page;
}

export async function signIn(page, key = DEV_KEY) {
  await page.getByLabel("API key").fill(key);
  await page.keyboard.press("Enter");
  await page.locator("header nav").waitFor({ state: "attached" });
  return page;
}

export const click = (scope, role, name) => scope.getByRole(role, { name, exact: true }).click();
export const fill = (scope, label, text) => scope.getByLabel(label, { exact: true }).fill(text);
export const choose = (scope, label, option) => scope.getByLabel(label, { exact: true }).selectOption({ label: option });
export const sees = (page, text) => page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();
export const confirm = (page, verb) => click(page.getByRole("dialog"), "button", verb);
export const menu = (page, name) => page.getByRole("navigation", { name: "Menu" }).getByRole("link", { name }).click();

/** Waits until nothing on the page is loading. */
export const settled = (page) =>
  page
    .waitForFunction(() => !document.querySelector("[aria-busy]"))
    .catch((cause) => Promise.reject(new Error(`${page.url()} is still loading`, { cause })));

/** Waits until the page has loaded. Then it looks for markup from outside, runs axe, and writes a picture if it has a name. */
export async function inspect(page, picture) {
  await settled(page);
  assert.equal(await page.locator("#injected, img[src=x]").count(), 0);
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => axe.run({ preload: false, iframes: false }));
  if (picture && process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${picture}.png`, fullPage: true });
  assert.deepEqual(
    violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)),
    [],
    page.url(),
  );
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${page.url()} is wider than the window`);
}
