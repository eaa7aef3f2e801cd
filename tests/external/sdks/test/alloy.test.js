// What pages do with Adobe's Web SDK, in both versions.

import assert from "node:assert/strict";

import { DISMISS, DISPLAY, INTERACT, OTHER_SITE, RENDERED, TWO_OFFERS } from "./alloy-wire.js";
import { answered, contents, cookieName, encodeScope, loseAnswers, payloads, signedIn } from "./alloy-wire.js";
import { eventually } from "./cluster.js";
import { front } from "./front.js";
import { openShop } from "./shop.js";
import { NEW_ALLOY, OLD_ALLOY, alloyVisitor, test } from "./visitors.js";

const general = (value) => [{ standard: "Adobe", version: "1.0", value: { general: value } }];
const scopesOfOptOuts = async (shop, customer) => ((await shop.profile(customer))?.optOuts ?? []).map(({ scope }) => scope);
const expectOptOuts = (shop, customer, scopes) => eventually(async () => assert.deepEqual(await scopesOfOptOuts(shop, customer), scopes));

for (const version of [NEW_ALLOY, OLD_ALLOY]) {
  /** Adds a test that starts with a shop and one visitor. */
  function visit(name, { visitor, ...options }, body) {
    test(`alloy ${version}: ${name}`, async () => {
      const shop = await openShop("alloy", options);
      await body(shop, await alloyVisitor(shop, version, visitor));
    });
  }

  visit("what it renders counts, and so does a click on it", RENDERED, async (shop, ann) => {
    await ann.follow("Let the SDK show it");
    await answered(DISPLAY);
    assert.equal(await ann.hero(), "Free delivery");
    await ann.click();
    await shop.expectCounts(await ann.customer(), { "impression Free delivery": 1, "click Free delivery": 1 });
    assert.equal((await answered(INTERACT)).path, "/ee/v1/collect");
  });

  visit("caps hold with the edge on another site", { visitor: OTHER_SITE }, async (shop, ann) => {
    assert.deepEqual([await ann.view(), await ann.view(), await ann.view()], ["Free delivery", "Free delivery", "Our shop"]);
    const { headers, body } = front.calls.at(-1);
    assert.equal(headers.cookie, undefined);
    assert.ok(body.meta.state.entries.some(({ key }) => key === cookieName(shop, "identity")));
  });

  visit("lost answers and retries take one unit", { offers: [{ name: "Voucher", caps: [{ scope: "global", limit: 100 }] }] }, async (shop, ann) => {
    // The first units of a new cap may take a moment to reach the shards.
    await eventually(async () => {
      await ann.page.context().clearCookies();
      loseAnswers(2);
      assert.equal(await ann.view(), "Voucher");
    });
    await eventually(async () => assert.deepEqual(await shop.budget("Voucher"), { reserved: 0, spent: 1 }));
  });

  visit("scopes and surfaces are answered, unknown ones left out", { offers: TWO_OFFERS }, async (shop, ann) => {
    assert.deepEqual(await ann.ask(["unknown", encodeScope({ activityId: "unknown" })]), []);

    const withPrefixes = btoa(JSON.stringify({ "xdm:activityId": "hero", "xdm:placementId": "any", "xdm:itemCount": 2 }));
    for (const scope of [encodeScope({ itemCount: 2 }), withPrefixes]) {
      const propositions = await ann.ask([scope, "unknown"]);
      assert.deepEqual(contents(propositions), ["<b>Bike</b>", "<b>Book</b>"]);
      assert.equal(propositions[0].scope, scope);
      assert.equal(propositions[0].items[0].schema, "https://ns.adobe.com/experience/offer-management/content-component-html");
    }

    const { propositions } = await ann.alloy("sendEvent", { personalization: { surfaces: ["#hero"] } });
    assert.deepEqual(contents(propositions), ["<b>Bike</b>"]);
    assert.equal(propositions[0].scope, `web://www.shop.example/alloy-${version}#hero`);
  });

  visit("notifications count in every form that pages send", { offers: TWO_OFFERS }, async (shop, ann) => {
    const [customer, counts] = [await ann.customer(), {}];
    const ask = async () => (await ann.ask([encodeScope({ itemCount: 2 })]))[0];
    async function expectMore(...names) {
      for (const name of names) counts[name] = (counts[name] ?? 0) + 1;
      await shop.expectCounts(customer, counts);
    }

    // Only the id, as older pages send it. The repeat counts nothing.
    const first = await ask();
    for (const _ of [1, 2]) await ann.tell(DISPLAY, { propositions: [{ id: first.id, scope: first.scope }] });
    await expectMore("impression Bike", "impression Book");

    // One item, as a beacon.
    const book = { id: first.id, scope: first.scope, items: [{ id: first.items[1].id }] };
    await ann.tell(INTERACT, { propositions: [book] }, { documentUnloading: true });
    await expectMore("click Book");

    // The whole proposition, and one offer by its token.
    const second = await ask();
    const propositionAction = { tokens: second.items[0].characteristics.tokens };
    await ann.tell(DISPLAY, { propositions: [second], propositionEventType: { display: 1 }, propositionAction });
    await expectMore("impression Bike");
    await ann.tell(DISMISS, { propositions: [second], propositionEventType: { dismiss: 1 }, propositionAction });
    await expectMore("dismiss Bike");

    // On a page view that also asks for the next offer.
    const decisioning = { propositions: [await ask()], propositionEventType: { display: 1 } };
    const { propositions } = await ann.tell("web.webpagedetails.pageViews", decisioning, { decisionScopes: ["hero"] });
    assert.deepEqual(contents(propositions), ["<b>Bike</b>"]);
    await expectMore("impression Bike", "impression Book");

    // Of what Proffer never decided.
    await ann.tell(DISPLAY, { propositions: [{ id: "AT:from-adobe", scope: "hero" }] });
    await expectMore();
  });

  visit("getIdentity gives one ECID on every page", {}, async (shop, ann) => {
    const { identity } = await ann.alloy("getIdentity");
    assert.match(identity.ECID, /^\d{38}$/);
    assert.equal(front.calls[0].path, "/ee/v1/identity/acquire");
    await ann.load();
    assert.deepEqual((await ann.alloy("getIdentity")).identity, identity);
    await ann.ask();
    assert.equal(payloads(front.calls.at(-1).answer, "identity:result")[0]?.id ?? identity.ECID, identity.ECID);
  });

  visit("consent out opts out, and in unblocks the page", {}, async (shop, ann) => {
    assert.equal(await ann.view(), "Free delivery");
    const customer = await ann.customer();
    await ann.follow("Pass on consent", { agreed: false });
    await expectOptOuts(shop, customer, ["channel"]);

    await ann.load();
    front.reset();
    assert.deepEqual(await ann.alloy("sendEvent", { decisionScopes: ["hero"] }), {});
    assert.deepEqual(front.calls, []);

    await ann.follow("Pass on consent", { agreed: true });
    await expectOptOuts(shop, customer, []);
    assert.equal(await ann.view(), "Free delivery");
  });

  visit("consent out reaches a customer only with a token", {}, async (shop, ann) => {
    await ann.alloy("setConsent", { consent: general("out"), ...signedIn(await shop.token("ann")) });
    await expectOptOuts(shop, "ann", ["channel"]);

    const stranger = await alloyVisitor(shop, version);
    await stranger.alloy("setConsent", { consent: general("out"), ...signedIn("ben") });
    assert.deepEqual(await scopesOfOptOuts(shop, "ben"), []);
    await stranger.alloy("setConsent", { consent: general("in"), ...signedIn("ann") });
    assert.deepEqual(await scopesOfOptOuts(shop, "ann"), ["channel"]);
  });

  visit("a page that waits for consent goes on after in", { visitor: { config: { defaultConsent: "pending" } } }, async (shop, ann) => {
    const [seen] = await Promise.all([ann.view(), ann.alloy("setConsent", { consent: general("in") })]);
    assert.equal(seen, "Free delivery");
    assert.equal(await ann.view(), "Free delivery");
  });

  visit("a sign-in merges the visitor and keeps the cap", { ...RENDERED, site: { mergeOnSignIn: true } }, async (shop, ann) => {
    const customerToken = await shop.token("ann");
    async function render(heading) {
      await ann.load();
      front.reset();
      await ann.follow(heading, { customerToken });
      await answered(DISPLAY);
      return ann.hero();
    }
    assert.equal(await render("Let the SDK show it"), "Free delivery");
    assert.equal(await render("Sign a customer in"), "Free delivery");
    await shop.expectCounts("ann", { "impression Free delivery": 2 });
    assert.equal(await render("Sign a customer in"), "Our shop");
    assert.equal((await shop.profile(await ann.customer())).customerId, "ann");
  });

  const debt = { offers: [{ name: "Debt advice" }], site: { mergeOnSignIn: true } };
  visit("after a sign-out the browser gets nothing of the customer", debt, async (shop, browser) => {
    await shop.call("/guardrails?wait=all", { name: "In debt", expression: "customer.inDebt == true" });
    await shop.call("/profiles/ann", { attributes: { inDebt: true } }, "PUT");
    const [id, visitor] = [await shop.token("ann"), await browser.customer()];
    assert.deepEqual(contents(await browser.ask(["hero"], { xdm: signedIn(id) })), ["<b>Debt advice</b>"]);
    assert.equal((await shop.profile(visitor)).customerId, "ann");

    await browser.alloy("sendEvent", { xdm: { identityMap: { CRMID: [{ id, primary: true, authenticatedState: "loggedOut" }] } } });
    assert.notEqual((await shop.profile(visitor))?.customerId, "ann");
    await browser.load();
    assert.deepEqual([await browser.view(), await browser.customer()], ["Our shop", visitor]);
  });

  const greeting = { name: "Greeting", content: "Hi {{customer.firstName|there}}" };
  visit("only a token opens a customer's profile to content", { offers: [greeting] }, async (shop, ann) => {
    await shop.call("/profiles/ann", { attributes: { firstName: "Ann" } }, "PUT");
    const greet = async (id) => contents(await ann.ask(["hero"], { xdm: signedIn(id) }))[0];
    assert.deepEqual([await greet("ann"), await greet("pfc_forged"), await greet(await shop.token("ann"))], ["Hi there", "Hi there", "Hi Ann"]);
  });

  visit("a page of another origin gets nothing", { visitor: { origin: "https://www.other.example" } }, async (shop, ann) => {
    await assert.rejects(ann.ask(), /Network request failed/);
    assert.equal(front.calls[0].answer.status, 403);
  });
}
