// One test for each heading of docs/reference/sdk-behaviors.md.
// A test first shows the behavior, often with an answer of Proffer that the balancer has edited. Then it shows what Proffer does about it.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { DISPLAY, INTERACT, RENDERED, TWO_OFFERS } from "./alloy-wire.js";
import {
  answered,
  contents,
  cookieName,
  decisioningOf,
  encodeScope,
  loseAnswers,
  payloads,
  refusal,
  signedIn,
  withhold,
  xdmOf,
} from "./alloy-wire.js";
import { eventually } from "./cluster.js";
import { front } from "./front.js";
import { ORIGIN, openShop, readPage } from "./shop.js";
import { NEW_ALLOY, OLD_ALLOY, alloyVisitor, kevelClient, python, test } from "./visitors.js";

const ADOBE = "adobedc.demdex.net";
const ONE_PLACEMENT = () => ({ user: { key: "ann" }, placements: [{ adTypes: [5] }] });
const TYPED_REQUEST = `answer = client.decisions.get(DecisionRequest(placements=[Placement(ad_types=[5])], user=User(key="ann")))\n`;
const names = [];

function behavior(name, kind, options, body) {
  names.push(name);
  test(name, async () => body(await openShop(kind, options)));
}

/** Adds a behavior that both versions of alloy have. `newVisitor(options)` opens a page, and starts a new record of calls. */
function ofBothAlloys(name, options, body) {
  behavior(name, "alloy", options, async (shop) => {
    for (const version of [NEW_ALLOY, OLD_ALLOY]) {
      const newVisitor = (options) => (front.reset(), alloyVisitor(shop, version, options));
      await body(shop, newVisitor, version).catch((cause) => Promise.reject(new Error(`with alloy ${version}`, { cause })));
    }
  });
}

ofBothAlloys("edgeDomain alone leaves new visitors with Adobe", {}, async (shop, newVisitor) => {
  const ann = await newVisitor({ config: { thirdPartyCookiesEnabled: null } });
  const hosts = () => front.calls.map(({ host }) => host);
  front.intercept = (call) => refusal(call, 400);
  for (const _ of [1, 2]) await ann.ask().catch(() => {});
  assert.deepEqual(hosts(), [ADOBE, ADOBE]);

  // Proffer stands in for Adobe here, and sets the identity cookie.
  front.reset();
  for (const _ of [1, 2]) await ann.ask();
  assert.deepEqual(hosts(), [ADOBE, "offers.shop.example"]);

  await (await newVisitor()).ask();
  assert.deepEqual(hosts(), ["offers.shop.example"]);
});

ofBothAlloys("edgeDomain takes no port and no scheme", {}, async (shop, newVisitor) => {
  for (const edgeDomain of ["localhost:8443", "http://offers.shop.example"]) {
    await assert.rejects(newVisitor({ config: { edgeDomain } }), /valid domain/);
  }
});

ofBothAlloys("A click does not say who clicked", RENDERED, async (shop, newVisitor, version) => {
  const ann = await newVisitor();
  await ann.follow("Sign a customer in", { customerToken: await shop.token(version) });
  assert.equal("identityMap" in xdmOf(await answered(DISPLAY)), version === NEW_ALLOY);
  await ann.click();
  assert.equal(xdmOf(await answered(INTERACT)).identityMap, undefined);
  await shop.expectCounts(version, { "impression Free delivery": 1, "click Free delivery": 1 });
});

ofBothAlloys("setConsent without a consent cookie stops the page", {}, async (shop, newVisitor) => {
  const ann = await newVisitor();
  withhold(({ key }) => key === cookieName(shop, "consent"));
  await ann.follow("Pass on consent", { agreed: true });
  assert.equal(await Promise.race([ann.ask().catch(() => "failed"), sleep(700, "waits")]), "waits");
  assert.equal(front.calls.length, 1);

  const ben = await newVisitor();
  await ben.follow("Pass on consent", { agreed: true });
  assert.equal(await ben.view(), "Free delivery");
});

behavior("A display is reported for an offer that was never shown", "alloy", { slot: { selector: "#missing" } }, async (shop) => {
  // The older version starts first, so its own search for the element ends first.
  const [ben, ann] = [await alloyVisitor(shop, OLD_ALLOY), await alloyVisitor(shop, NEW_ALLOY)];
  await ben.follow("Let the SDK show it");
  const start = Date.now();
  await ann.follow("Let the SDK show it");
  await shop.expectCounts(await ann.customer(), { "impression Free delivery": 1 });
  assert.ok((await answered(DISPLAY)).at - start > 4500);
  assert.doesNotMatch(await ann.page.textContent("body"), /Free delivery/);
  assert.deepEqual(await shop.counts(await ben.customer()), {});
});

ofBothAlloys("The first request does not name the organization", {}, async (shop, newVisitor) => {
  const ann = await newVisitor();
  await ann.ask();
  const { query, headers, body } = front.calls[0];
  assert.ok(!JSON.stringify([query, headers, body]).includes(shop.orgId.split("@")[0]));
  assert.ok((await ann.page.context().cookies()).some(({ name }) => name === cookieName(shop, "identity")));
});

ofBothAlloys("A display names no items", { ...RENDERED, offers: TWO_OFFERS }, async (shop, newVisitor) => {
  const ann = await newVisitor();
  await ann.follow("Let the SDK show it");
  assert.deepEqual(Object.keys(decisioningOf(await answered(DISPLAY)).propositions[0]).sort(), ["id", "scope", "scopeDetails"]);
  await shop.expectCounts(await ann.customer(), { "impression Bike": 1 });
});

ofBothAlloys("A retry repeats the request exactly", {}, async (shop, newVisitor) => {
  const ann = await newVisitor();
  loseAnswers(3);
  assert.deepEqual(contents(await ann.ask()), ["<b>Free delivery</b>"]);
  assert.equal(front.calls.length, 4);
  assert.equal(new Set(front.calls.map(({ query, body }) => JSON.stringify([query, body]))).size, 1);
  assert.equal((await shop.exported(await ann.customer())).reservations.length, 1);
});

ofBothAlloys("CORS headers decide whether and when alloy retries", {}, async (shop, newVisitor) => {
  const ann = await newVisitor();
  front.intercept = () => ({ status: 503 });
  await assert.rejects(ann.ask(), /Network request failed/);
  assert.equal(front.calls.length, 1);

  // If alloy could read this header, the test would run out of time.
  front.reset();
  front.intercept = (call, send) => (front.calls.length === 1 ? refusal(call, 503, { "retry-after": "600" }) : send());
  await ann.ask();
  const { headers } = front.calls[1].answer;
  assert.deepEqual([headers["access-control-allow-origin"], headers["access-control-allow-credentials"]], [ORIGIN, "true"]);
  assert.match(headers["access-control-expose-headers"], /retry-after/i);

  front.reset();
  front.intercept = (call) => refusal(call, 500);
  await assert.rejects(ann.ask(), /status code 500/);
  assert.equal(front.calls.length, 1);

  front.edit((answer) => (answer.headers["access-control-allow-origin"] = "*"));
  await assert.rejects(ann.ask(), /Network request failed/);
});

const LINK = { name: "Bike", content: `<a href="#bike"><b>Bike</b></a>` };
behavior("Clicks need the provider AJO or a click item", "alloy", { ...RENDERED, offers: [LINK] }, async (shop) => {
  /** Returns whether the click on an offer names it, if the answer has this provider and no click item. */
  async function namesOffer(version, decisionProvider) {
    const ann = await alloyVisitor(shop, version);
    front.reset();
    front.edit((answer) => {
      for (const proposition of payloads(answer, "personalization:decisions")) {
        proposition.items = proposition.items.filter(({ data }) => data.type !== "click");
        proposition.scopeDetails.decisionProvider = decisionProvider;
      }
    });
    await ann.follow("Let the SDK show it");
    await answered(DISPLAY);
    await ann.click();
    return (await eventually(() => xdmOf(front.calls[2]))).eventType === INTERACT;
  }
  assert.equal(await namesOffer(NEW_ALLOY, "AJO"), true);
  assert.equal(await namesOffer(NEW_ALLOY, "Proffer"), false);
  assert.equal(await namesOffer(OLD_ALLOY, "AJO"), false);
});

behavior("applyPropositions ignores offers of Offer Decisioning", "alloy", {}, async (shop) => {
  const ann = await alloyVisitor(shop);
  async function apply(scope) {
    const metadata = { [scope]: { selector: "#hero", actionType: "setHtml" } };
    const { propositions } = await ann.alloy("applyPropositions", { propositions: await ann.ask([scope]), metadata });
    return [propositions.length, await ann.hero()];
  }
  assert.deepEqual(await apply(encodeScope()), [0, "Nothing yet"]);
  assert.deepEqual(await apply("hero"), [1, "Free delivery"]);
  assert.deepEqual(await shop.counts(await ann.customer()), {});
});

behavior("Propositions with the same id and scope become one", "alloy", { offers: TWO_OFFERS }, async (shop) => {
  const ann = await alloyVisitor(shop);
  const [{ id, scope, items }] = await ann.ask([encodeScope({ itemCount: 2 })]);
  await ann.tell(DISPLAY, { propositions: items.map((item) => ({ id, scope, items: [{ id: item.id }] })) });
  assert.equal(decisioningOf(await answered(DISPLAY)).propositions.length, 1);
  await shop.expectCounts(await ann.customer(), { "impression Bike": 1 });

  await ann.tell(DISPLAY, { propositions: [{ id, scope, items }] });
  await shop.expectCounts(await ann.customer(), { "impression Bike": 1, "impression Book": 1 });
});

ofBothAlloys("A cookie changes the path", {}, async (shop, newVisitor) => {
  const ann = await newVisitor();
  front.edit(({ body }) => body.handle.push({ type: "locationHint:result", payload: [{ scope: "EdgeNetwork", hint: "or2", ttlSeconds: 1800 }] }));
  for (const _ of [1, 2]) await ann.ask(["unknown"]);
  assert.equal(front.calls[1].path, "/ee/v1/interact");

  const ben = await newVisitor({ cookies: [{ name: cookieName(shop, "cluster"), value: "or2", domain: ".shop.example", path: "/" }] });
  assert.equal(await ben.view(), "Free delivery");
  assert.deepEqual(new Set(front.calls.map(({ path }) => path)), new Set(["/ee/or2/v1/interact"]));
  await shop.expectCounts(await ben.customer(), { "impression Free delivery": 1 });
});

ofBothAlloys("JSON travels as plain text, without a preflight", {}, async (shop, newVisitor) => {
  assert.equal(await (await newVisitor()).view(), "Free delivery");
  for (const { method, headers } of front.calls) assert.deepEqual([method, headers["content-type"]], ["POST", "text/plain; charset=UTF-8"]);
  const [first, second] = front.calls.map(({ body }) => body.events[0].query?.personalization.decisionScopes);
  assert.deepEqual([first, second], [["hero", "__view__"], undefined]);
});

behavior("A refusal can look like a shop without offers", "alloy", {}, async (shop) => {
  const ann = await alloyVisitor(shop, NEW_ALLOY, { config: { thirdPartyCookiesEnabled: null } });
  front.intercept = (call) => (call.host === ADOBE ? null : refusal(call, 400));
  assert.deepEqual(await ann.ask(), []);
  assert.equal(front.calls.at(-1).answer.status, 400);

  await assert.rejects((await alloyVisitor(shop)).ask(), /status code 400/);
});

ofBothAlloys("An answer needs a handle, and getIdentity needs more", {}, async (shop, newVisitor, version) => {
  const ann = await newVisitor();
  front.edit((answer) => (answer.body = {}));
  await assert.rejects(ann.ask(), /status code 200/);
  for (const empty of [{ body: { handle: [] } }, { status: 204, body: undefined }]) {
    front.edit((answer) => Object.assign(answer, empty));
    assert.deepEqual(await ann.ask(), []);
  }

  withhold((entry, type) => type === "identity:result");
  if (version === NEW_ALLOY) await assert.rejects(ann.alloy("getIdentity"), /Cannot read properties/);
  else assert.equal((await ann.alloy("getIdentity")).identity.ECID, undefined);
});

behavior("No ad is a list with null, and an error is no Error", "kevel", {}, async (shop) => {
  const client = kevelClient(shop);
  assert.deepEqual((await client.decisions.get({ placements: [{ adTypes: [6] }] })).decisions.div0, [null]);
  assert.deepEqual((await client.decisions.get({ placements: [{ adTypes: [6], count: 2 }] })).decisions.div0, []);

  front.reset();
  front.intercept = () => ({ status: 503 });
  await assert.rejects(client.decisions.get(ONE_PLACEMENT()), (thrown) => thrown.status === 503 && !(thrown instanceof Error));
  assert.equal(front.calls.length, 1);

  // Beyond its rate, a site answers with the fallback offer.
  front.reset();
  await shop.call("/sites/Shop?wait=all", { callsPerSecond: 1 }, "PUT");
  const answers = await Promise.all(Array.from({ length: 30 }, () => client.decisions.get({ placements: [{ adTypes: [5] }] })));
  assert.ok(answers.some(({ decisions }) => decisions.div0[0].contents[0].body === "<b>Our shop</b>"));
});

behavior("An explanation is an option of get", "kevel", {}, async (shop) => {
  const [{ decisions }, key] = [kevelClient(shop), await shop.channelKey()];
  const explain = async (apiKey, more) => (await decisions.get(ONE_PLACEMENT(), { includeExplanation: true, apiKey, ...more })).explain;
  assert.equal(decisions.getWithExplanation, undefined);
  assert.deepEqual(Object.keys((await explain(key)).div0).sort(), ["buckets", "results"]);
  assert.equal(front.calls[0].headers["x-adzerk-explain"], key);
  assert.ok((await explain(key, { desiredAds: [1] })).div0);
  assert.equal(JSON.parse(front.calls[1].headers["x-adzerk-explain"]).apiKey, key);
  await assert.rejects(explain("wrong"), { status: 401 });
});

behavior("The option path replaces every path and query", "kevel", {}, async (shop) => {
  const [prefix, apiKey] = [`/kevel/${shop.siteKey}`, await shop.channelKey()];
  await kevelClient(shop, { apiKey, path: `${prefix}/api/v2` })
    .userDb.read("ann")
    .catch(() => {});
  assert.deepEqual([front.calls[0].method, front.calls[0].path, front.calls[0].query], ["GET", `${prefix}/api/v2`, {}]);

  const client = kevelClient(shop, { apiKey, host: front.plainHost + prefix });
  assert.equal((await client.decisions.get(ONE_PLACEMENT())).decisions.div0[0].contents[0].body, "<b>Free delivery</b>");
  await client.userDb.setCustomProperties("ann", { tier: "gold" });
  assert.deepEqual((await client.userDb.read("ann")).custom, { tier: "gold" });
});

behavior("A revenue of 0 is sent by Python, but not by JavaScript", "kevel", {}, async (shop) => {
  const client = kevelClient(shop);
  async function valueAfter(key, fire) {
    const { decisions } = await client.decisions.get({ user: { key }, placements: [{ adTypes: [5], eventIds: [2] }] });
    await fire(decisions.div0[0].events[0].url);
    const { outcomes } = await shop.exported(shop.visitorProfile(key));
    return [front.calls.at(-1).query.override, outcomes[0].conversionValue];
  }
  assert.deepEqual(await valueAfter("ann", (url) => client.pixels.fire({ url, revenueOverride: 0 })), [undefined, null]);
  assert.deepEqual(await valueAfter("ben", (url) => python(shop, `client.pixels.fire("${url}", revenue_override=0)`)), ["0", 0]);
});

behavior("Python's typed requests lose the client's ids", "kevel", {}, async (shop) => {
  assert.equal(await python(shop, `${TYPED_REQUEST}print(type(answer.decisions["div0"][0].ad_id).__name__)`), "int");
  await python(shop, `client.decisions.get({"placements": [{"adTypes": [5]}]})`);
  const ids = front.calls.map(({ body }) => ["networkId", "siteId", "divName"].map((name) => body.placements[0][name]));
  assert.deepEqual(ids, [
    [null, null, null],
    [Number(shop.siteKey), 1, "div0"],
  ]);
});

behavior("Python needs numbers as ids, and a field decisions", "kevel", {}, async (shop) => {
  front.edit(({ body }) => (body.decisions.div0.adId = body.decisions.div0.offerId));
  assert.equal(await python(shop, TYPED_REQUEST), "ValueError");
  front.edit(({ body }) => delete body.decisions);
  assert.equal(await python(shop, TYPED_REQUEST), "AttributeError");
});

behavior("JavaScript and Python read host differently", "kevel", {}, async (shop) => {
  await assert.rejects(kevelClient(shop, { host: `http://${front.plainHost}` }).decisions.get(ONE_PLACEMENT()));
  await assert.rejects(kevelClient(shop).pixels.fire({ url: "/i.gif" }), /Invalid URL/);
  assert.deepEqual(front.calls, []);

  const script = `client = Client(1, protocol="https", host="${front.plainHost}/kevel/${shop.siteKey}")\n${TYPED_REQUEST}`;
  assert.match(await python(shop, `${script}print(answer.decisions["div0"][0].impression_url)`), /^http:\/\/127\.0\.0\.1:/);
});

test("The page of behaviors has a heading for each test", () => {
  const headings = [...readPage("reference/sdk-behaviors.md").matchAll(/^### (.*)/gm)].map(([, heading]) => heading.replaceAll("`", ""));
  assert.deepEqual(headings, names);
});
