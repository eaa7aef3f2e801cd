// What pages and servers do with Kevel's SDK.

import assert from "node:assert/strict";

import { TWO_OFFERS } from "./alloy-wire.js";
import { front } from "./front.js";
import { ORIGIN, openShop } from "./shop.js";
import { kevelBrowserVisitor, kevelClient, kevelNodeVisitor, python, runHere, test } from "./visitors.js";

const ask = (client, key, placement) => client.decisions.get({ user: { key }, placements: [{ adTypes: [5], ...placement }] });
const firstAd = async (...request) => (await ask(...request)).decisions.div0[0];
const bodies = (ads) => ads.map((ad) => ad?.contents[0].body);
const isRefused = ({ status }) => status === 401 || status === 403;

for (const [place, newVisitor] of Object.entries({ Node: kevelNodeVisitor, Chromium: kevelBrowserVisitor })) {
  test(`Kevel in ${place}: an order counts once, and a click leads on`, async () => {
    const shop = await openShop("kevel");
    const ann = await newVisitor(shop);
    await ann.view();
    for (const _ of [1, 2]) await ann.follow("Report an order");
    assert.equal(await ann.click(), `${ORIGIN}/sale`);
    const customer = await ann.customer();
    await shop.expectCounts(customer, { "impression Free delivery": 1, "conversion Free delivery": 1, "click Free delivery": 1 });
    assert.equal((await shop.exported(customer)).outcomes.find(({ outcome }) => outcome === "conversion").conversionValue, 59.9);
  });

  test(`Kevel in ${place}: a token decides for the customer`, async () => {
    const shop = await openShop("kevel");
    assert.equal(await (await newVisitor(shop, "ann")).view(), "Free delivery");
    assert.equal(await shop.profile("ann"), null);
    assert.equal(await (await newVisitor(shop, await shop.token("ann"))).view(), "Free delivery");
    await shop.expectCounts("ann", { "impression Free delivery": 1 });
  });
}

test("Kevel in Chromium: an image counts the impression", async () => {
  const shop = await openShop("kevel");
  const ann = await kevelBrowserVisitor(shop, "ann");
  await ann.page.goto(`${ORIGIN}/kevel`);
  const width = await ann.run(`
    const { decisions } = await client.decisions.get({ user: { key: "ann" }, placements: [{ adTypes: [5] }] });
    const image = Object.assign(new Image(), { src: decisions.div0[0].impressionUrl });
    await image.decode();
    return image.naturalWidth;`);
  assert.equal(width, 1);
  await shop.expectCounts(await ann.customer(), { "impression Free delivery": 1 });
});

test("Kevel in Chromium: a page of another origin gets nothing", async () => {
  const shop = await openShop("kevel");
  const ann = await kevelBrowserVisitor(shop, "ann", { origin: "https://www.other.example" });
  await assert.rejects(ann.view(), /Failed to fetch/);
  assert.equal(await shop.profile(await ann.customer()), null);
});

test("Kevel: one call fills all placements, each offer once", async () => {
  const client = kevelClient(await openShop("kevel", { offers: TWO_OFFERS }));
  const { user, decisions } = await client.decisions.get({ placements: [{ adTypes: [5] }, { adTypes: [4, 5] }, { adTypes: [6] }] });
  assert.deepEqual(Object.values(decisions).map(bodies), [["<b>Bike</b>"], ["<b>Book</b>"], [undefined]]);
  for (const id of ["adId", "creativeId", "flightId"]) assert.ok(Number.isSafeInteger(decisions.div0[0][id]), id);
  assert.ok(user.key);
  const [{ method, path, headers }, ...others] = front.calls;
  assert.deepEqual([method, path, headers["x-adzerk-apikey"], others], ["POST", "/api/v2", undefined, []]);
});

test("Kevel: count gives a list whose ads count one by one", async () => {
  const shop = await openShop("kevel", { offers: TWO_OFFERS });
  const client = kevelClient(shop);
  const ads = (await ask(client, "ann", { count: 3 })).decisions.div0;
  assert.deepEqual(bodies(ads), ["<b>Bike</b>", "<b>Book</b>"]);
  await client.pixels.fire({ url: ads[1].impressionUrl });
  await shop.expectCounts(shop.visitorProfile("ann"), { "impression Book": 1 });
});

test("Kevel: a click leads only to the site or the creative's address", async () => {
  const content = { title: "Bike", clickUrl: "https://maker.example/bike" };
  const client = kevelClient(await openShop("kevel", { offers: [{ name: "Bike", content, contentType: "application/json" }] }));
  const ad = await firstAd(client, "ann", { clickUrl: "https://www.other.example/" });
  assert.deepEqual(ad.contents[0].data.customData, content);
  assert.deepEqual(await client.pixels.fire({ url: ad.clickUrl }), { status: 302, location: content.clickUrl });
  const { status, location } = await client.pixels.fire({ url: `${ad.clickUrl}&noredirect` });
  assert.deepEqual([status < 300, location], [true, undefined]);
});

test("Kevel: each kind of revenue is the outcome's value", async () => {
  const shop = await openShop("kevel");
  const client = kevelClient(shop);
  for (const [name, value] of Object.entries({ revenueOverride: 1.5, additionalRevenue: 2, grossMerchandiseValue: 9 })) {
    const { events } = await firstAd(client, name, { eventIds: [2] });
    assert.equal((await client.pixels.fire({ url: events[0].url, [name]: value })).status, 200);
    assert.equal((await shop.exported(shop.visitorProfile(name))).outcomes[0].conversionValue, value);
  }
});

test("Kevel: properties reach the content as context", async () => {
  const client = kevelClient(await openShop("kevel", { offers: [{ name: "Bike", content: "{{context.url}} {{context.size}}" }] }));
  const { decisions } = await client.decisions.get({ url: "sale", placements: [{ adTypes: [5], properties: { size: "XL" } }] });
  assert.deepEqual(bodies(decisions.div0), ["sale XL"]);
});

test("Kevel: each placement has its own properties", async () => {
  const shop = await openShop("kevel", { offers: TWO_OFFERS });
  await shop.call("/guardrails?wait=all", { name: "Topic", expression: "offer.name == context.topic" });
  const placements = ["Book", "Bike", "Book"].map((topic) => ({ adTypes: [5], properties: { topic } }));
  const { decisions } = await kevelClient(shop).decisions.get({ placements });
  assert.deepEqual(Object.values(decisions).flatMap(bodies), ["<b>Book</b>", "<b>Bike</b>", "<b>Our shop</b>"]);
});

test("Kevel: a placement that names one of Kevel's flights is refused", async () => {
  await assert.rejects(ask(kevelClient(await openShop("kevel")), "ann", { flightId: 7 }), { status: 400 });
});

test("Kevel: a server filters bots if it asks for that", async () => {
  const shop = await openShop("kevel");
  const client = kevelClient(shop, { apiKey: await shop.channelKey() });
  const crawl = async (more) => (await client.decisions.get({ placements: [{ adTypes: [5] }], ...more }, { userAgent: "Googlebot/2.1" })).decisions;
  const answers = [await crawl({ enableBotFiltering: true }), await crawl()];
  assert.deepEqual(bodies(answers.flatMap(({ div0 }) => div0)), ["<b>Our shop</b>", "<b>Free delivery</b>"]);
});

test("Kevel: UserDB with a key reads and writes the profile", async () => {
  const shop = await openShop("kevel");
  const client = kevelClient(shop, { apiKey: await shop.channelKey() });
  const record = await runHere(`${shop.snippet("Keep your UserDB calls")} return record;`, { client });
  assert.deepEqual(record, { key: "ann", custom: { tier: "gold" }, interests: ["bikes"], optOut: false });
  await client.userDb.addRetargetingSegment("ann", 3, 7);
  const { attributes, segments } = await shop.profile("ann");
  assert.deepEqual([attributes, segments.sort()], [{ tier: "gold" }, ["bikes", "rt-3-7"]]);

  await client.pixels.fire({ url: (await firstAd(client, "ann")).impressionUrl });
  await shop.expectCounts("ann", { "impression Free delivery": 1 });
  await client.userDb.optOut("ann");
  assert.equal((await client.userDb.read("ann")).optOut, true);
  assert.equal(await firstAd(client, "ann"), null);

  await assert.rejects(client.userDb.ipOverride("ann", "203.0.113.7"), { status: 400 });
  await assert.rejects(client.userDb.matchUser("ann", 1, 2), { status: 400 });
  await client.userDb.forget("ann");
  assert.equal(await shop.profile("ann"), null);
});

test("Kevel: UserDB refuses all but a key or a token with access", async () => {
  const shop = await openShop("kevel");
  const before = await shop.call("/profiles/ann", { attributes: { tier: "gold" } }, "PUT");
  const [{ userDb }, { userDb: withWrongKey }] = [kevelClient(shop), kevelClient(shop, { apiKey: "wrong" })];
  for (const [db, userKey] of [
    [userDb, "ann"],
    [userDb, await shop.token("ann")],
    [withWrongKey, "ann"],
  ]) {
    await assert.rejects(db.read(userKey), isRefused);
    await assert.rejects(db.setCustomProperties(userKey, { tier: "none" }), isRefused);
    await assert.rejects(db.addInterest(userKey, "bikes"), isRefused);
    await assert.rejects(db.addRetargetingSegment(userKey, 3, 7), isRefused);
    await assert.rejects(db.forget(userKey), isRefused);
  }
  assert.deepEqual(await shop.profile("ann"), before);
  assert.deepEqual((await userDb.read(await shop.token("ann", { profileAccess: true }))).custom, { tier: "gold" });
});

test("Kevel: a visitor opts out, and no customer with that id", async () => {
  const shop = await openShop("kevel");
  const client = kevelClient(shop);
  await client.userDb.optOut("ann");
  await client.userDb.gdprConsent({ userKey: "ben", consent: { gdpr: false } });
  assert.deepEqual([await firstAd(client, "ann"), await firstAd(client, "ben")], [null, null]);
  assert.deepEqual([await shop.profile("ann"), await shop.profile("ben")], [null, null]);
});

test("Kevel in Python: a cap of 2 a day binds", async () => {
  const shop = await openShop("kevel");
  const script = `
for _ in range(3):
    [ad] = client.decisions.get(DecisionRequest(placements=[Placement(ad_types=[5])], user=User(key="ann"))).decisions["div0"]
    print(ad.contents[0].body, client.pixels.fire(ad.impression_url)[0])`;
  assert.equal(await python(shop, script), "<b>Free delivery</b> 200\n<b>Free delivery</b> 200\n<b>Our shop</b> 200");
  assert.equal((await shop.counts(shop.visitorProfile("ann")))["impression Free delivery"], 2);
});
