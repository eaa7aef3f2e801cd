// Uses the Studio in Chromium, against a demo of three nodes with hostile names. The tests run in order, and the last one kills a node.
// They write a picture of each screen to the folder `PICTURES`, if that is set.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { DEV_KEY, api, eventually, startBrowser, startDemo } from "./demo.js";
import { click, closePages, confirm, inspect, newPage, sees, settled, signIn } from "./page.js";

const MARKUP = `<img src=x onerror=alert(1)>"'</script><b id=injected>`;
const ROLES = ["channel", "viewer", "editor", "admin", "operator", "monitor", "customer-reader", "drafter", "approver"];
const READERS = ["viewer", "editor", "admin", "drafter", "approver"];
const CUSTOMER_READERS = ["channel", "admin", "customer-reader"];

// With the default timing, unoptimized nodes on a busy machine miss heartbeats, and keep electing new leaders.
process.env.PROFFER_TIMING = "slow";
// A call to a paused node must end at the real time limit.
process.env.PROFFER_TEST_SLOWDOWN = "1";

let browser, demo, origin, hostile;
const keys = {};

before(async () => {
  browser = await startBrowser();
  demo = await startDemo("demo-cluster", "--shards", "3", "--port", "0");
  origin = demo.nodes[0].url;
  for (const role of ROLES) {
    const path = ["operator", "monitor"].includes(role) ? "/cluster/tenants/default/api-keys" : "/api/v1/api-keys";
    keys[role] = (await api(origin, path, { name: `${role} ${MARKUP}`, roles: [role] })).key;
  }
  const create = async (kind, body) => (await api(origin, `/api/v1/${kind}?wait=all`, { name: MARKUP, ...body })).id;
  await api(origin, "/api/v1/settings", { tracePercent: 100, timeZone: "Asia/Tokyo" }, "PUT");
  const channel = await create("channels", {});
  const category = await create("categories", { customFields: [{ name: "note", label: MARKUP, type: "select", options: [MARKUP] }] });
  const endDate = new Date(Date.now() + 7 * 86_400_000).toISOString().slice(0, 10);
  const offer = await create("offers", {
    status: "active",
    categoryId: category,
    tags: [MARKUP],
    caps: [{ scope: "global", limit: 500, pacing: "value" }],
    schedule: { endDate },
  });
  const config = { attribute: `customer[${JSON.stringify(MARKUP)}]`, operator: "eq", value: MARKUP };
  const rule = await create("qualification-rules", { ruleType: "attribute_condition", scope: "offer", scopeId: offer, config });
  const creative = await create("creatives", { offerId: offer, channelId: channel, status: "active", content: { title: MARKUP } });
  const inventory = { id: "all", type: "inventory", phase: 1, position: 0, config: {} };
  const flow = await create("decision-flows", { key: "hostile", draftConfig: { version: 2, nodes: [inventory] } });
  await api(origin, "/api/v1/decision-flows/publish?wait=all", { id: flow });
  await api(origin, `/api/v1/profiles/${encodeURIComponent(MARKUP)}`, { attributes: { [MARKUP]: MARKUP }, segments: [MARKUP] }, "PUT");
  const answer = await api(origin, "/api/v1/recommend?trace=true", { customerId: MARKUP, channel: MARKUP, decisionFlowKey: "hostile", limit: 20 });
  assert.ok(answer.decisions.some(({ offerName }) => offerName === MARKUP));
  const changes = [{ kind: "offers", id: offer, set: { description: MARKUP, priority: 51 } }];
  const change = await create("change-sets", { changes });
  await api(origin, `/api/v1/change-sets/${change}/submit?wait=all`, {});
  hostile = { offer, flow, category, creative, rule, change, trace: answer.meta.trace.id };
  await api(origin, "/api/v1/settings", { tracePercent: 5 }, "PUT");
});

after(() => Promise.all([browser?.close(), demo?.stop()]));

afterEach(() => closePages(browser));

const blankPage = (options) =>
  newPage(
    browser,
    demo.nodes.map(({ url }) => url),
    options,
  );

/** Opens a view on a node, and signs in. */
async function open(view, { key = DEV_KEY, node = origin, ...options } = {}) {
  const page = await blankPage(options);
  await page.goto(`${node}/console#/${view}`);
  return signIn(page, key);
}

/** Each view: its name, its fragment, the roles that may use it, and a text that they see. */
const views = () => [
  ["dashboard", "", READERS, "Budget ends early"],
  ["demo", "demo", READERS, "Top offers"],
  ["offers", "offers", READERS, MARKUP],
  ["offer", `offers?id=${hostile.offer}`, READERS, "Why it wins or loses"],
  ["category", `categories?id=${hostile.category}`, READERS, "Custom fields"],
  ["creatives", "creatives", READERS, MARKUP],
  ["creative", `creatives?id=${hostile.creative}`, READERS, "Preview"],
  ["rules", "qualification-rules", READERS, MARKUP],
  ["rule", `qualification-rules?id=${hostile.rule}`, READERS, "Applies to"],
  ["flows", "decision-flows", READERS, MARKUP],
  ["flow", "decision-flows?id=Rewards", READERS, "Draft changes since version 1"],
  ["changes", "changes", READERS, MARKUP],
  ["change", `changes?id=${hostile.change}`, READERS, "What changes"],
  ["reports", "reports?by=offer,channel", READERS, MARKUP],
  ["experiments", "experiments", READERS, "Uplift by offer"],
  ["budgets", "budgets", READERS, MARKUP],
  [
    "customer",
    `customers?${new URLSearchParams({ customer: MARKUP, offer: hostile.offer, flow: "hostile", channel: MARKUP })}`,
    READERS,
    "Candidates",
  ],
  ["traces", "traces", CUSTOMER_READERS, MARKUP],
  ["trace", `traces?id=${hostile.trace}`, CUSTOMER_READERS, "Decided on"],
  ["upload", "upload", ["channel", "editor", "admin"], "Choose a file"],
  ["settings", "settings", READERS, "Time zone"],
  ["keys", "api-keys", ["admin"], MARKUP],
  ["explorer", "call", ROLES, "The same call in your code"],
  ["cluster", "cluster", ["operator", "monitor"], "Of 3 nodes, one may fail"],
];

/** Visits each view. With `prefix`, it also inspects the view. */
async function visitAll(page, roles, prefix) {
  for (const [name, fragment, allowed, text] of views()) {
    await page.evaluate(
      (hash) => new Promise((changed) => (addEventListener("hashchange", () => changed()), (location.hash = hash))),
      `#/${fragment}`,
    );
    await sees(page, roles.some((role) => allowed.includes(role)) ? text : `You have: ${roles.join(", ")}.`);
    await (prefix ? inspect(page, `${prefix}-${name}`) : settled(page));
    assert.deepEqual(await page.locator(".notice.bad").allTextContents(), [], name);
  }
}

for (const role of ROLES) {
  test(`the role ${role} sees each screen, or the role that it lacks`, async () => visitAll(await open("none", { key: keys[role] }), [role]));
}

test("each screen is accessible, and shows no markup from outside", async () => visitAll(await open("none"), ROLES, "light"));

test("each screen fits a phone, and is readable in the dark", async () =>
  visitAll(await open("none", { viewport: { width: 390, height: 844 }, colorScheme: "dark" }), ROLES, "phone"));

test("the reference of the API breaks no policy", async () => {
  const page = await blankPage();
  const policy = (await page.goto(`${origin}/api/v1/docs`)).headers()["content-security-policy"];
  assert.ok(policy.startsWith("default-src 'none'") && !policy.includes("unsafe"), policy);
  await page.getByText("/api/v1/troubles").click();
  await sees(page, "Roles: viewer");
});

test("a wrong key is refused, and a right one is stored only on request", async () => {
  const page = await blankPage();
  await page.goto(`${origin}/console`);
  await page.getByLabel("API key").fill("wrong");
  await page.keyboard.press("Enter");
  await sees(page, "does not accept this key");
  await inspect(page, "sign-in");
  const stored = () => page.evaluate(() => [localStorage.length, sessionStorage.length, document.cookie]);
  await signIn(page, keys.viewer);
  assert.deepEqual(await stored(), [0, 0, ""]);
  await sees(page, "Today is not over yet in Asia/Tokyo");
  await page.reload();
  await page.getByLabel("Keep the key").check();
  await signIn(page, keys.viewer);
  await page.reload();
  await click(page, "button", "Sign out");
  assert.deepEqual(await stored(), [0, 0, ""]);
});

test("a newcomer learns in four clicks why a customer misses an offer, and what would change it", async () => {
  await api(origin, "/api/v1/profiles/ann", { attributes: { income: 42000, age: 30 } }, "PUT");
  const page = await blankPage();
  await page.goto(demo.consoleUrl);
  await click(page, "link", "Customers");
  await page.getByLabel("Customer ID").click();
  await page.keyboard.type("ann");
  await page.getByLabel("Offer (optional)").click();
  await page.keyboard.type("beans");
  await click(page, "button", "Why?");
  await sees(page, 'The rule "Premium beans target incomes from €50,000" stops it.');
  await sees(page, "42000");
  await inspect(page, "why-not");
  await page.getByText("Change an attribute").click();
  await page.getByLabel("Profile attributes").fill("income = 60000");
  await click(page, "button", "Why?");
  // Its rank depends on what the demo has learned.
  await sees(page, /ann would get "€5 off a bag of beans", in place|The customer qualifies/);
  await inspect(page, "why-assumed");
  await page.getByText("API calls").click();
  assert.match(await page.locator("footer pre").textContent(), /\$PROFFER_KEY.*"assume":{"income":60000}/s);
});

test("the API explorer marks a wrong field, and leads on to the impression", async () => {
  const page = await open("call", { key: keys.channel });
  await page.getByLabel("customerId").fill("first-call");
  await page.getByLabel("channel", { exact: true }).fill("nowhere");
  await click(page, "button", "Send");
  assert.equal(await page.locator("mark").textContent(), '"channel": "nowhere"');
  await inspect(page, "first-call-refused");
  await page.getByLabel("channel", { exact: true }).fill("web");
  await click(page, "button", "Send");
  await click(page, "link", "report the impression");
  await sees(page, "POST /api/v1/respond");
  await click(page, "button", "Send");
  await sees(page, '"recorded": true');
});

test("a draft is tried, published and rolled back", async () => {
  const page = await open("decision-flows?id=Rewards");
  const count = async () => (await api(origin, "/api/v1/simulate", { customerId: "member-1", channel: "web" })).count;
  await click(page, "button", "Review and publish");
  await page.getByText(/decisions would change/).waitFor();
  assert.equal(await count(), 3);
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  assert.equal(await count(), 2);
  await click(page, "link", "Open Rewards");
  await click(page, "button", "Roll back");
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  assert.equal(await count(), 3);
});

test("a change of the holdout is named, and each phase is listed", async () => {
  const inventory = { id: "all", type: "inventory", phase: 1, position: 0, config: {} };
  const draft = (holdoutPercent) => ({ version: 2, nodes: [inventory], flowConfig: { experiment: { enabled: true, holdoutPercent } } });
  const { id } = await api(origin, "/api/v1/decision-flows", { key: "phased", name: "Phased", draftConfig: draft(50) });
  for (const percent of [50, 10]) {
    await api(origin, `/api/v1/decision-flows/${id}`, { draftConfig: draft(percent) }, "PUT");
    await api(origin, "/api/v1/decision-flows/publish?wait=all", { id });
    await api(origin, "/api/v1/recommend", { customerId: `phased-${percent}`, channel: "web", decisionFlowKey: "phased", limit: 1 });
  }
  const page = await open("experiments");
  await sees(page, "The holdout changed from 50% to 10%.");
  assert.equal(await page.getByRole("table", { name: "Phases of phased" }).locator("tbody tr").count(), 2);
  await inspect(page, "effect-phases");
});

test("a decision of any node is replayed", async () => {
  for (const { url } of demo.nodes) {
    const page = await open(`traces?id=${hostile.trace}`, { node: url });
    await click(page, "button", "Replay");
    await sees(page, "The replay gives the same answer.");
  }
});

test("a link hides neither control characters nor assumptions, and rounds no number", async () => {
  const body = '{"customerId": "ann\x7f\u202e", "context": {"id": 9007199254740993}}';
  const page = await open(`call?${new URLSearchParams({ route: "recommend", body })}`);
  await sees(page, /curl .*"ann\\u007f\\u202e".*9007199254740993/s);
  await page.goto(`${origin}/console#/customers?${new URLSearchParams({ customer: "ann", channel: "web", assume: "\n\n\n\ncustomer.income = 9" })}`);
  await sees(page, '{"income":9}');
});

test("a late lift does not undo a colleague's exclusion, and a receipt ends with its exclusion", async () => {
  const page = await open(`offers?id=${hostile.offer}`, { key: keys.editor });
  const exclude = (emergencyExcluded) => api(origin, `/api/v1/offers/${hostile.offer}`, { emergencyExcluded }, "PUT");
  await click(page, "button", "Emergency Exclude");
  await click(page, "button", "Lift the exclusion");
  await exclude(true);
  await confirm(page, "Lift the exclusion");
  await page.locator(".notice.bad").waitFor();
  assert.equal((await api(origin, `/api/v1/offers/${hostile.offer}`)).emergencyExcluded, true);
  await click(page, "button", "Emergency Exclude");
  await sees(page, "Receipt: no customer");
  await exclude(false);
  await sees(page, "Its receipt no longer holds.");
});

test("an operator transfers a shard, runs the doctor and drains a node", async () => {
  const page = await open("cluster", { key: keys.operator });
  const leader = async () => (await api(origin, "/cluster/shards")).shards.find(({ shard }) => shard === 0).leader;
  const next = (await leader()) === "n2" ? "n3" : "n2";
  await page.getByLabel("Shard", { exact: true }).selectOption("0");
  await page.getByLabel("New leader").selectOption(next);
  await click(page, "button", "Transfer");
  await eventually("the transfer", async () => (await leader()) === next);
  await click(page, "button", "Run the doctor");
  await sees(page, "The doctor found nothing wrong.");
  await inspect(page, "cluster-doctor");
  await click(page, "button", "Drain n3");
  await confirm(page, "Drain n3");
  await sees(page, "draining");
  await click(page, "button", "Undrain n3");
  await page.getByRole("button", { name: "Drain n3", exact: true }).waitFor();
});

for (const paused of ["a follower", "the catalog's leader"]) {
  test(`an exclusion by keyboard gets its receipt while ${paused} is paused, and no node proposes the offer`, async () => {
    const { metaLeader, nodes } = await api(origin, "/cluster/status");
    const leader = demo.nodes.find(({ url }) => url.endsWith(nodes.find(({ node }) => node === metaLeader).httpAddress));
    const [asked, follower] = demo.nodes.filter((node) => node !== leader);
    const pausedNode = paused === "a follower" ? follower : leader;
    const [{ id }] = (await api(origin, "/api/v1/offer-search?text=brunch")).items;
    /** Asks a node for 16 customers who qualify. Returns the number of those who get the offer. */
    const proposals = async ({ url }) => {
      const ask = (number) =>
        eventually("a decision", () =>
          api(url, "/api/v1/recommend", { customerId: `eligible-${number}`, channel: "web", decisionFlowKey: "hostile" }),
        );
      const answers = await Promise.all(Array.from({ length: 16 }, (_, number) => ask(number)));
      for (const { customerId, recommendationId } of answers)
        await eventually("a release", () => api(url, "/api/v1/release", { customerId, recommendationId }));
      return answers.filter(({ decisions }) => decisions.some(({ offerId }) => offerId === id)).length;
    };
    for (let number = 0; number < 16; number++)
      await api(origin, `/api/v1/profiles/eligible-${number}`, { attributes: { age: 30, membershipYears: 5 } }, "PUT");
    for (const node of demo.nodes) assert.ok((await proposals(node)) > 0);

    const page = await open(`offers?id=${id}`, { key: keys.editor, node: asked.url });
    await sees(page, "Why it wins or loses");
    await settled(page);
    process.kill(pausedNode.pid, "SIGSTOP");
    try {
      await page.getByRole("button", { name: "Emergency Exclude" }).press("Enter");
      await sees(page, "Receipt: no customer can get this offer any more.");
    } finally {
      process.kill(pausedNode.pid, "SIGCONT");
    }
    // The node that was paused is asked first, before it can have caught up.
    for (const node of new Set([pausedNode, ...demo.nodes])) assert.equal(await proposals(node), 0);

    await inspect(page, "receipt");
    await click(page, "button", "Lift the exclusion");
    await confirm(page, "Lift the exclusion");
    await sees(page, "Saved.");
  });
}

test("a page whose node dies links to the same view on the others", async () => {
  const [view, dying] = [`offers?id=${hostile.offer}`, demo.nodes[2]];
  const page = await blankPage();
  await page.goto(`${dying.url}/console#/${view}`);
  await Promise.all([page.waitForResponse("**/api/v1/consoles").then((answer) => answer.finished()), signIn(page, keys.viewer)]);
  process.kill(dying.pid, "SIGKILL");
  await page.getByRole("alert").getByText("This node does not answer.").waitFor();
  await inspect(page, "outage");
  await click(page, "link", "Open this view on n2");
  await page.waitForURL(`${demo.nodes[1].url}/console#/${view}`);
  await signIn(page, keys.viewer);
  await sees(page, "The server n3 does not answer");
  await sees(await open("cluster"), "No redundancy: the next failure stops decisions. Down: n3.");
});
