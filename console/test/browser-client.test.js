// Runs the browser client in Chromium against a stand-in for a node, which can fail on demand. shop.test.js has real nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { eventually, startBrowser } from "./demo.js";
import { STEP_TIMEOUT_MS } from "./page.js";

const CLIENT = readFileSync(new URL("../../clients/typescript/src/browser.js", import.meta.url));
const HERO = `<div data-proffer="hero"><em>Own</em></div>`;
/** Time enough for an impression that is due. */
const LONGER_THAN_A_VIEW = 1600;

let browser, server, port;
/** The calls that the stand-in got, the offers that it has, and what it does with the next calls in place of an answer. */
let calls, slots, mishaps;
const faults = [];

const offer = (token, content = token, contentType = "text/html") => ({ offerId: `id-${token}`, contentType, content, fallback: false, token });
const block = (token, style) => offer(token, `<div style="${style}">${token}</div>`);
const decisions = () => calls.filter(({ body }) => body.slots).map(({ body }) => body);
const outcomes = () => calls.flatMap(({ body }) => body.events ?? []).map(({ outcome, token }) => `${outcome} ${token}`);
const reported = (outcome) => eventually(outcome, async () => outcomes().includes(outcome));

async function respond(request, response) {
  response.setHeader("Access-Control-Allow-Origin", "*").setHeader("Connection", "close");
  if (request.url === "/web/v1/proffer.js") return response.setHeader("Content-Type", "text/javascript").end(CLIENT);
  if (request.method === "GET") return response.setHeader("Content-Type", "text/html").end("<!doctype html><body style='margin: 0'>");
  const body = JSON.parse((await text(request)) || "{}");
  calls.push({ method: request.method, url: request.url, cookie: request.headers.cookie, body, at: performance.now() });
  const answer = JSON.stringify({ slots });
  if (mishaps.length) mishaps.shift()(response, answer);
  else response.end(answer);
}

const status = (code) => (response) => response.writeHead(code).end("{}");
const hangUp = (response) => response.destroy();

before(async () => {
  server = createServer(respond).listen(0, "127.0.0.1");
  [browser] = await Promise.all([startBrowser(), once(server, "listening")]);
  port = server.address().port;
});

after(() => Promise.all([browser?.close(), server.close(), server.closeAllConnections()]));

beforeEach(() => ([calls, slots, mishaps] = [[], {}, []]));

afterEach(async () => {
  await Promise.all(browser.contexts().map((context) => context.close()));
  assert.deepEqual(faults.splice(0), []);
});

/** Loads a page of another origin than the node's, with the globals `connect` and `proffer`. */
async function open(markup = HERO, options = {}, page = undefined) {
  page ??= (await browser.newPage({ viewport: { width: 800, height: 600 } })).on("pageerror", (error) => faults.push(error.stack));
  page.setDefaultTimeout(STEP_TIMEOUT_MS);
  await page.goto(`http://localhost:${port}/`);
  await page.evaluate(
    async ([markup, options, script]) => {
      document.body.innerHTML = markup;
      globalThis.connect = (await import(script)).connect;
      globalThis.proffer = connect({ site: "shop", ...options });
    },
    [markup, { timeout: STEP_TIMEOUT_MS, ...options }, `http://127.0.0.1:${port}/web/v1/proffer.js`],
  );
  return page;
}

/** Returns the answer's error as text, if it has one. */
const decide = (page, names = ["hero"], request = {}) =>
  page.evaluate(async ([names, request]) => (await proffer.decide(names, request)).error?.toString(), [names, request]);
const shown = (page, slot = "hero") => page.locator(`[data-proffer="${slot}"]`).textContent();

/** Stops the clock by which the client times a view, so that the speed of the machine does not matter. */
const stopClock = (page) =>
  page.evaluate(() => {
    globalThis.clock = { now: performance.now(), readings: 0 };
    Object.defineProperty(IntersectionObserverEntry.prototype, "time", {
      get() {
        clock.readings += 1;
        return clock.now;
      },
    });
  });

/** Waits until the client has measured the page as it is now. The first readings may belong to an earlier frame. */
async function measured(page) {
  await page.evaluate(() => (clock.readings = 0));
  await page.waitForFunction(() => clock.readings >= 3);
}

async function advanceClock(page, ms) {
  await measured(page);
  await page.evaluate((ms) => (clock.now += ms), ms);
}

test("HTML is shown as HTML, text as text, and an object as a card that runs nothing", async () => {
  const markup = "<b>Bold</b>";
  slots = {
    html: [offer("a", `${markup}<script>throw new Error("ran")</script>`)],
    text: [offer("b", markup, "text")],
    object: [offer("c", { title: markup, text: "More", url: "/sale" }), offer("d", `{"title": "Bad", "url": " javascript:alert(1)"}`, "json")],
    odd: [offer("e", { price: 3 }), offer("f", null), offer("g", "{", "application/json")],
    empty: [],
  };
  const names = [...Object.keys(slots), "unknown"];
  const page = await open(names.map((name) => `<div data-proffer="${name}">Own</div>`).join(""));
  assert.equal(await decide(page, names), undefined);
  assert.deepEqual(await page.locator("b").allTextContents(), ["Bold"]);
  assert.deepEqual((await page.locator("[data-proffer]").allTextContents()).slice(1), [markup, `${markup}MoreBad`, "Own", "Own", "Own"]);
  assert.deepEqual(await page.locator("a").evaluateAll((links) => links.map((link) => link.getAttribute("href"))), ["/sale", null]);
});

test("a render hook draws an offer, leaves it to the default, hides it, or fails alone", async () => {
  slots = { hero: ["draw", "default", "hide", "fail"].map((token) => offer(token)) };
  const page = await open();
  await page.evaluate(() => {
    const render = ({ token }, slot) => (token === "fail" ? null.fails : { draw: new Text(`${slot}:`), hide: null }[token]);
    proffer = connect({ site: "shop", render, timeout: 120_000 });
  });
  await decide(page, [{ name: "hero", limit: 4 }]);
  assert.equal(await shown(page), "hero:default");
});

test("an impression needs half of the content for a second, and is reported once", async () => {
  slots = {
    more: [block("more", "height: 100px")],
    less: [block("less", "height: 100px")],
    hidden: [offer("hidden")],
    clear: [offer("clear")],
    flat: [offer("flat", "<div></div>")],
  };
  const page = await open(`
    <div data-proffer="hidden" hidden></div><div data-proffer="clear" style="opacity: 0"></div><div data-proffer="flat"></div>
    <div data-proffer="more" style="position: absolute; top: 540px"></div><div data-proffer="more" style="position: absolute; top: 540px"></div>
    <div data-proffer="less" style="position: absolute; top: 560px"></div>`);
  await decide(page, Object.keys(slots));
  await reported("impression more");
  assert.ok(calls[1].at - calls[0].at >= 1000);
  await sleep(600);
  assert.deepEqual(outcomes(), ["impression more"]);
  await page.evaluate(() => scrollTo(0, 100));
  await reported("impression less");
  assert.equal(outcomes().length, 2);
});

test("content that is taller than the window must fill half of it, without a break", async () => {
  slots = { hero: [block("tall", "height: 9000px")] };
  const page = await open(`<div style="height: 400px"></div>${HERO}`);
  await stopClock(page);
  await decide(page);
  for (const top of [200, 0, 200, 0]) {
    await page.evaluate((top) => scrollTo(0, top), top);
    await advanceClock(page, 900);
    await measured(page);
  }
  assert.deepEqual(outcomes(), []);
  await page.evaluate(() => scrollTo(0, 200));
  await advanceClock(page, LONGER_THAN_A_VIEW);
  await reported("impression tall");
});

test("a hidden tab counts no time", async () => {
  slots = { hero: [offer("a")] };
  const page = await open();
  // A browser without a screen hides no tab.
  const hide = (value) =>
    page.evaluate(
      (value) => Object.defineProperty(document, "hidden", { value, configurable: true }).dispatchEvent(new Event("visibilitychange")),
      value,
    );
  await hide(true);
  await decide(page);
  await sleep(LONGER_THAN_A_VIEW);
  assert.deepEqual(outcomes(), []);
  const shownAt = performance.now();
  await hide(false);
  await reported("impression a");
  assert.ok(calls[1].at - shownAt >= 950);
});

test("an offer that is replaced or removed has no impression, and an empty slot gets its own content back", async () => {
  slots = { hero: [offer("replaced")], side: [offer("removed")] };
  const page = await open(`${HERO}<div data-proffer="side"></div>`);
  await stopClock(page);
  await page.evaluate(async () => {
    globalThis.own = document.querySelector("em");
    await proffer.decide(["hero", "side"]);
    document.querySelector("[data-proffer=side]").remove();
  });
  slots = { hero: [offer("new")] };
  await decide(page);
  await advanceClock(page, LONGER_THAN_A_VIEW);
  await reported("impression new");
  assert.deepEqual(outcomes(), ["impression new"]);
  slots = { hero: [] };
  await decide(page);
  assert.ok(await page.evaluate(() => document.querySelector("[data-proffer=hero]").firstChild === own));
});

test("a late answer replaces neither a newer one, nor what a new visitor sees", async () => {
  const page = await open();
  for (const [next, expected] of [
    [() => page.evaluate(() => proffer.reset()), "Own"],
    [() => decide(page), "new"],
  ]) {
    let release;
    [slots, mishaps] = [{ hero: [offer("old")] }, [(response, answer) => (release = () => response.end(answer))]];
    const late = decide(page);
    await eventually("the first call", async () => release);
    slots = { hero: [offer("new")] };
    await next();
    release();
    await late;
    assert.equal(await shown(page), expected);
  }
});

test("a sign-out takes the customer's offers off the page, and empties an answer that is under way", async () => {
  slots = { hero: [offer("debt")] };
  const page = await open(HERO, { customer: "pfc_1" });
  await decide(page);
  assert.equal(await shown(page), "debt");
  const late = await page.evaluate(() => {
    const answer = proffer.decide(["hero"]);
    proffer.reset();
    return answer;
  });
  assert.deepEqual([await shown(page), late.slots], ["Own", { hero: [] }]);
});

test("clicks on links and buttons are reported, also if they leave the page", async () => {
  slots = { hero: [offer("a", `<p>Text</p><button data-proffer-dismiss>No</button> <a href="/next"><b>Yes</b></a>`)] };
  const page = await open();
  await decide(page);
  await page.getByText("Text").click();
  await page.getByText("No").click();
  await reported("dismiss a");
  assert.ok(!outcomes().includes("click a"));
  await page.getByText("Yes").click();
  await page.waitForURL("**/next");
  await reported("click a");
});

test("a page that draws an offer itself has it watched, and a lost report is sent again", async () => {
  slots = { hero: [offer("a")], side: [offer("b")] };
  mishaps = [(response, answer) => response.end(answer), status(503)];
  const page = await open("<p>Mine</p>");
  await page.evaluate(async () => {
    const { slots } = await proffer.decide(["hero", "side"]);
    proffer.watch(document.querySelector("p"), slots.side[0])();
    proffer.watch(document.querySelector("p"), slots.hero[0]);
  });
  await eventually("the second try", async () => outcomes().length >= 2);
  assert.deepEqual(outcomes(), ["impression a", "impression a"]);
});

test("a retry sends the same request, and the next decision another id", async () => {
  [slots, mishaps] = [{ hero: [offer("a")] }, [hangUp, status(503)]];
  const page = await open();
  assert.equal(await decide(page), undefined);
  assert.equal(await shown(page), "a");
  await decide(page);
  const [first, second, third, next] = decisions();
  assert.deepEqual([second, third], [first, first]);
  assert.notEqual(next.requestId, first.requestId);
});

test("no fault reaches the page, which keeps its own content", async () => {
  const page = await open();
  for (const [tries, error] of [
    [[hangUp, hangUp, hangUp], /fetch.*allowedOrigins/],
    [[status(404)], /404/],
    [[(response) => response.end("<h1>Sign in to this network</h1>")], /JSON/],
    [[(response) => response.end("{}")], /TypeError/],
  ]) {
    [calls, mishaps] = [[], [...tries]];
    assert.match(await decide(page), error);
    assert.deepEqual([await shown(page), calls.length], ["Own", tries.length]);
  }
});

test("a slot without an element gets a warning, unless the page shows all offers itself", async () => {
  slots = { hero: [], side: [] };
  for (const [markup, expected] of [
    [HERO, ['proffer: no element has data-proffer="side"; add one to show the slot']],
    ["", []],
  ]) {
    const page = await open(markup);
    const warnings = await page.evaluate(async () => {
      const warnings = [];
      console.warn = (text) => warnings.push(text);
      await proffer.decide(["hero", "side"]);
      return warnings;
    });
    assert.deepEqual(warnings, expected);
  }
});

test("a decision ends at its time limit, also in the middle of an answer", async () => {
  const page = await open(HERO, { timeout: 400 });
  for (const mishap of [() => {}, (response) => response.write("{")]) {
    // On a busy machine, the call of the previous turn can arrive in this one.
    mishaps = [mishap, mishap];
    assert.match(await decide(page), /Timeout|Abort/);
    assert.equal(await shown(page), "Own");
  }
});

test("a call has token and context, and needs neither cookie nor preflight", async () => {
  const page = await open(HERO, { customer: "pfc_1", url: `http://localhost:${port}/` });
  await page.evaluate(() => (document.cookie = "session=1"));
  await decide(page, ["hero"], { context: { page: "cart" } });
  await page.evaluate(() => proffer.signIn("pfc_2"));
  await decide(page);
  await page.evaluate(() => proffer.reset());
  await decide(page);
  await decide(await open(HERO, { visitor: "mine" }));
  assert.deepEqual(new Set(calls.map(({ method, url, cookie }) => `${method} ${url} ${cookie}`)), new Set(["POST /web/v1/shop/decide undefined"]));
  const [first, second, third, fourth] = decisions();
  assert.deepEqual([first.context, first.customer, second.customer, third.customer], [{ page: "cart" }, "pfc_1", "pfc_2", undefined]);
  assert.deepEqual([second.visitor === first.visitor, third.visitor === first.visitor, fourth.visitor], [true, false, "mine"]);
});

test("the visitor outlasts the page, unless storage is off or refused", async () => {
  const visitor = (page) => page.evaluate(() => proffer.visitor);
  const page = await open(HERO, { storage: false });
  const forgotten = await visitor(page);
  await decide(page);
  assert.deepEqual(await page.evaluate(() => [localStorage.length, sessionStorage.length, document.cookie]), [0, 0, ""]);
  const kept = await visitor(await open(HERO, {}, page));
  assert.notEqual(kept, forgotten);
  assert.equal(await visitor(await open(HERO, {}, page)), kept);
  await page.addInitScript(() => Object.defineProperty(globalThis, "localStorage", { get: () => null.refused }));
  assert.equal(await decide(await open(HERO, {}, page)), undefined);
  assert.notEqual(await visitor(page), kept);
});
