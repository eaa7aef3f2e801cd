// A marketer's tasks in the Studio, and the ways in which they could lose work or publish what they did not mean.

import assert from "node:assert/strict";
import { afterEach, beforeEach, after, before, test } from "node:test";

import { guessType, parse } from "../../web/data/csv.js";
import { DEV_KEY, api, eventually, startBrowser, startNode } from "../demo.js";
import { choose, click, closePages, confirm, fill, inspect, menu, newPage, sees, settled, signIn } from "../page.js";

const PICTURES = "https://pictures.example";
const PIXEL = `<svg xmlns="http://www.w3.org/2000/svg" width="120" height="60"><rect width="120" height="60" fill="teal"/></svg>`;
const CUSTOMERS = 60;

let browser, node;

before(async () => (browser = await startBrowser()));
after(() => browser?.close());

const call = (path, body, method) => api(node.url, `/api/v1/${path}`, body, method);
const setCount = async () => (await call("change-sets")).items.length;
const rules = async () => (await call("qualification-rules")).items;

beforeEach(async () => {
  node = await startNode();
  const attributes = (number) => ({ tier: ["gold", "silver"][number % 2], country: ["DE", "AT", "FR"][number % 3], age: number % 5 ? number : null });
  const profiles = Array.from({ length: CUSTOMERS }, (_, number) => ({ customerId: `c${number}`, attributes: attributes(number) }));
  await call("import", { profiles, channels: [{ name: "web" }], offers: [{ id: "tea", name: "Tea", status: "active" }] });
});

afterEach(() => closePages(browser).finally(node.kill));

async function open(view, key = DEV_KEY) {
  const page = await newPage(browser, [node.url, PICTURES]);
  await page.route(`${PICTURES}/**`, (route) => route.fulfill({ contentType: "image/svg+xml", body: PIXEL }));
  await page.goto(`${node.url}/console#/${view}`);
  return signIn(page, key);
}

const keyOf = async (name, ...roles) => (await call("api-keys", { name, roles })).key;
const lastRow = (page) => page.getByRole("group", { name: "Condition" }).last();
const rule = (name, more) => ({
  name,
  ruleType: "attribute_condition",
  scope: "offer",
  scopeId: "tea",
  config: { attribute: "age", operator: "gte", value: 18 },
  ...more,
});

async function publish(page, review = "Review changes") {
  await click(page, "button", review);
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
}

test("a launch takes at most 25 clicks and fields; it is counted, approved, measured and undone", async () => {
  const imports = await setCount();
  await call("settings", { requireApproval: true }, "PUT");
  const [page, approver] = [await open("", await keyOf("Maria", "editor", "customer-reader")), await open("", await keyOf("Ben", "approver"))];
  const monday = new Date(Date.now() + (7 - ((new Date().getUTCDay() + 6) % 7)) * 86_400_000).toISOString().slice(0, 10);
  const steps = [
    () => click(page, "link", "+ New Offer"),
    () => fill(page, "Name", "Gold bonus"),
    () => click(page, "button", "+ Creative"),
    () => fill(page, "Headline", "Your bonus"),
    () => fill(page, "Picture URL", `${PICTURES}/bonus.svg`),
    () => click(page, "button", "+ Condition"),
    () => fill(lastRow(page), "Attribute", "tier"),
    () => fill(lastRow(page), "Value", "gold"),
    () => click(page, "button", "+ Condition"),
    () => fill(lastRow(page), "Attribute", "country"),
    () => fill(lastRow(page), "Value", "DE, AT"),
    () => fill(page, "Start date", monday),
    () => fill(page, "Per week", "3"),
    () => fill(page, "Total limit", "5,000"),
  ];
  for (const step of steps) await step();
  await sees(page, "20 of 60 customers qualify");
  await sees(page, "30 customers left.");
  await sees(page, "At most 3 impressions a week per customer. At most 5,000 impressions in total.");
  await sees(page, "Runs from Monday");
  await page
    .frameLocator("iframe")
    .locator("img")
    .evaluate((image) => image.decode());
  await inspect(page, "launch");
  await click(page, "button", "Review and launch");
  await sees(page, "20 of 60 decisions would change");
  await sees(page, "20 of 60 customers qualify");
  await fill(page, "Requests per day", "100");
  await click(page, "button", "Run the forecast");
  await sees(page, "Expected impressions of Gold bonus");
  await fill(page, "Customer ID", "c0");
  await click(page, "button", "Try");
  await page.getByRole("row", { name: "Gold bonus No Yes" }).waitFor();
  await inspect(page, "launch-review");
  assert.equal(await page.getByRole("button", { name: /^(Publish now|Approve)$/ }).count(), 0);
  await click(page, "button", "Ask for approval");
  await sees(page, "Somebody else must approve it.");

  await menu(approver, "Changes");
  await click(approver.getByRole("table", { name: "Changes that are waiting" }), "link", "Launch Gold bonus");
  await sees(approver, "country is DE or AT");
  await click(approver, "button", "Reject");
  await fill(approver, "Comment for the author", "Two a week");
  await confirm(approver, "Reject");
  await sees(approver, "has rejected this change");

  await menu(page, "Changes");
  await click(page, "link", "Launch Gold bonus");
  await sees(page, "Two a week");
  await click(page, "link", "Edit");
  await fill(page, "Per week", "2");
  await sees(page, "20 of 60 customers qualify");
  await click(page, "button", "Review and launch");
  await click(page, "button", "Ask for approval");
  await sees(page, "Somebody else must approve it.");
  await menu(approver, "Dashboard");
  await click(approver, "link", "Launch Gold bonus");
  await click(approver, "button", "Approve");
  await sees(approver, "An editor can now publish it.");
  await menu(page, "Changes");
  await click(page.getByRole("table", { name: "Changes that are waiting" }), "link", "Launch Gold bonus");
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  // Besides the steps above, a launch takes "Review and launch", "Ask for approval" and "Publish now".
  assert.ok(steps.length + 3 <= 25);

  const gets = async (customerId, at) =>
    (await call("simulate", { customerId, channel: "web", at })).decisions.some(({ offerName }) => offerName === "Gold bonus");
  assert.deepEqual([await gets("c0"), await gets("c0", monday), await gets("c1", monday), await gets("c2", monday)], [false, true, false, false]);
  const { frequencyCaps, budget } = (await call("offers?text=gold")).items[0];
  assert.deepEqual([frequencyCaps.perCustomer.weekly, budget.maxImpressions, await setCount()], [2, 5000, imports + 1]);
  await click(page, "button", "Undo");
  await confirm(page, "Undo this change");
  await sees(page, "the undo needs an approval too");
});

test("an import of 150 offers is reviewed page by page, and approved as a whole", async () => {
  await call("settings", { requireApproval: true }, "PUT");
  const offers = Array.from({ length: 150 }, (_, number) => ({ name: `Bulk ${number}` }));
  const { changeSet } = await call("import", { offers, channels: [{ name: "app" }] });
  const page = await open(`changes?id=${changeSet.id}`, await keyOf("Ben", "approver", "editor", "customer-reader"));
  const turn = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const headings = async (range) => {
    await sees(page, `Showing ${range}`);
    return page.locator(".effect h3").allTextContents();
  };

  await page.getByRole("row", { name: "Offer 150 0 0" }).waitFor();
  await sees(page, "There is no prediction for more than 100 items.");
  const first = await headings("1 to 100 of 151");
  await turn("Next");
  assert.equal(new Set([...first, ...(await headings("101 to 151 of 151"))]).size, 151);
  await turn("Previous");
  assert.deepEqual(await headings("1 to 100 of 151"), first);
  await choose(page, "Kind", "Channel");
  assert.deepEqual(await headings("1 to 1 of 1 of this kind"), ["New Channel: app"]);
  await inspect(page, "paged-review");

  await click(page, "button", "Approve");
  await sees(page, "You approve all 151 items");
  await confirm(page, "Approve all");
  await sees(page, "Approved, but not live yet.");
  assert.equal((await call("offers")).items.length, 1);
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  assert.equal((await call("offers?limit=1000")).items.length, 151);

  await click(page, "button", "Undo");
  await page.getByRole("dialog").getByRole("row", { name: "Offer 0 0 150" }).waitFor();
});

test("a report shows an offer's results, and is downloaded as CSV", async () => {
  const { recommendationId } = await call("recommend", { customerId: "c0", channel: "web" });
  await call("respond", { customerId: "c0", recommendationId, rank: 1, outcome: "click", idempotencyKey: "1" });
  const page = await open("offers?id=tea");
  await page.getByRole("button", { name: "Click rate 100%" }).waitFor();
  await click(page, "link", "Open the full report");
  await page.getByRole("row", { name: /^web 1 1/ }).waitFor();
  await page.getByRole("checkbox", { name: "Offer" }).check();
  await click(page, "button", "Update");
  await page.getByRole("row", { name: /^Tea web 1 1/ }).waitFor();
  await page.getByRole("checkbox", { name: "Day" }).check();
  const [download] = await Promise.all([page.waitForEvent("download"), click(page, "button", "Download CSV")]);
  assert.match(String(Buffer.concat(await (await download.createReadStream()).toArray())), /\n[\d-]{10},tea,Tea,\w+,web,1,1,1,/);
});

test("the review warns of a limit that is used up already, and shows no new content unasked", async () => {
  const caps = [
    { scope: "global", limit: 9 },
    { scope: "global", limit: 9, per: { hours: 24 } },
  ];
  await call("offers/tea", { budget: { maxImpressions: 9 }, caps }, "PUT");
  const { recommendationId } = await call("recommend", { customerId: "c0", channel: "web" });
  await call("respond", { customerId: "c0", recommendationId, rank: 1, outcome: "impression", idempotencyKey: "1" });
  await eventually("the spend", async () => (await call("offers/tea/delivery")).budgets.every(({ spent }) => spent === 1));
  const changes = [{ kind: "offers", id: "tea", set: { budget: { maxImpressions: 1 }, caps: caps.map((cap) => ({ ...cap, limit: 1 })) } }];
  const { id } = await call("change-sets", { name: "Lower", changes });
  const page = await open(`changes?id=${id}`);
  await settled(page);
  assert.equal(await page.getByText("This change stops Tea.").count(), 3);
  await call(`change-sets/${id}`, { name: "Other" }, "PUT");
  await sees(page, "Somebody has edited this change");
  await click(page, "button", "Publish now");
  await sees(page, "the hash does not match");
});

test("a follow-up restores today's value after a scheduled change, and the dashboard shows a schedule at risk", async () => {
  const { id } = await call("change-sets", { name: "Push", changes: [{ kind: "offers", id: "tea", set: { priority: 90 } }] });
  await call(`change-sets/${id}/publish`, { at: "2099-01-01" });
  const page = await open(`changes?id=${id}`);
  await click(page, "link", "Add a follow-up change");
  await fill(page, "Priority", "50");
  await click(page, "button", "Review changes");
  await page.getByRole("row", { name: "Priority 90 50" }).waitFor();
  assert.equal((await call("change-sets?status=draft")).items[0].after, id);

  await call("offers/tea", { priority: 70 }, "PUT");
  await sees(await open(""), "Schedule at risk");
});

test("a change that sets today's value shows it, and keeps it through an edit", async () => {
  const { id } = await call("change-sets", { name: "Reset", changes: [{ kind: "offers", id: "tea", set: { priority: 50 } }] });
  const page = await open(`offers?id=tea&change=${id}`);
  await click(page, "button", "Review changes");
  await page.getByRole("row", { name: "Priority 50 Sets 50" }).waitFor();
});

test("the history undoes an edit of the Studio and one of the API", async () => {
  await call("offers/tea", { schedule: { endDate: "2099-01-01" } }, "PUT");
  const page = await open("offers?id=tea");
  await fill(page, "Priority", "5");
  await publish(page);
  await click(page, "link", "Open Tea");
  await click(page.getByRole("listitem").filter({ hasText: "Changed priority" }), "button", "Undo");
  await confirm(page, "Undo this change");
  await sees(page, "The change is undone.");
  await click(page, "link", "Open Tea");
  await click(page.getByRole("listitem").filter({ hasText: "Changed schedule" }), "button", "Undo");
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  const { priority, schedule } = await call("offers/tea");
  assert.deepEqual([priority, schedule.endDate], [50, null]);
});

test("an edit that restarts the count of a cap needs a confirmation", async () => {
  await call("offers/tea", { budget: { maxImpressions: 5 } }, "PUT");
  await call("offers/tea", { budget: null }, "PUT");
  const page = await open("offers?id=tea");
  await click(page.getByRole("listitem").filter({ hasText: "Changed budget" }).first(), "button", "Undo");
  await confirm(page, "Restart the count");
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
  assert.equal((await call("offers/tea")).budget.maxImpressions, 5);
});

test("an undo that restarts counts names each offer, and needs a second confirmation", async () => {
  const names = ["Tea", "Chai"];
  const setCaps = (caps) => call("import", { offers: names.map((name) => ({ id: name.toLowerCase(), name, status: "active", caps })) });
  await setCaps([{ scope: "global", limit: 5, countOn: "decision" }]);
  const { changeSet } = await setCaps([]);
  const page = await open(`changes?id=${changeSet.id}`);
  await click(page, "button", "Undo");
  await confirm(page, "Undo this change");
  const restarts = page.getByRole("dialog").getByText("would restart, and not count all earlier events.");
  for (const name of names) await restarts.filter({ hasText: name }).waitFor();
  assert.deepEqual((await call("offers/tea")).caps, []);

  await confirm(page, "Undo anyway");
  await sees(page, "The change is undone.");
  assert.equal((await call("offers/tea")).caps[0].limit, 5);
});

test("a deletion that discards opt-outs needs a confirmation and a second review", async () => {
  await call("profiles/c1/preferences", { optOut: [{ scope: "offer", id: "tea" }] }, "PATCH");
  const { id } = await call("change-sets", { name: "Delete Tea", changes: [{ kind: "offers", id: "tea", delete: true }] });
  const page = await open(`changes?id=${id}`);
  await click(page, "button", "Publish now");
  await confirm(page, "Delete anyway");
  await sees(page, "force discards any history and opt-outs");

  await click(page, "button", "Publish now");
  await sees(page, "Published on");
});

test("two people who edit one offer get a conflict, and neither loses input", async () => {
  await call("import", { "qualification-rules": [rule("Adults"), rule("Gold", { config: { attribute: "tier", operator: "eq", value: "gold" } })] });
  const imports = await setCount();
  const [ann, bob] = [await open("offers?id=tea"), await open("offers?id=tea")];
  await ann.getByRole("button", { name: "Remove condition" }).first().click();
  await fill(ann, "Priority", "70");
  await bob.getByRole("button", { name: "Remove condition" }).last().click();
  await fill(bob, "Per day", "1");
  await publish(ann);
  await click(bob, "button", "Review changes");
  await sees(bob, "Somebody else has changed this offer. Nothing was saved.");
  await inspect(bob, "conflict");
  assert.equal(await setCount(), imports + 1);
  await click(bob, "button", "Apply my changes on top");
  await sees(bob, "No rule restricts the audience.");
  await publish(bob);
  const { priority, frequencyCaps } = await call("offers/tea");
  assert.deepEqual([priority, frequencyCaps.perCustomer.daily, await rules()], [70, 1, []]);
});

test("an error appears at its field, and input survives it, a visit to another page and an exclusion", async () => {
  const page = await open("offers?id=tea");
  const errorAt = (label) =>
    page
      .locator(".field", { has: page.getByLabel(label, { exact: true }) })
      .locator(".error")
      .textContent();
  await fill(page, "Description", "Half an hour of typing");
  await click(page, "button", "+ Condition");
  for (const text of ["5.000", "1,5", "0,500", "1000,000", "five"]) {
    await fill(page, "Total limit", text);
    await click(page, "button", "Review changes");
    assert.match(await errorAt("Total limit"), /such as 5000 or 5,000/, text);
  }
  assert.equal(await errorAt("Attribute"), "This field is required.");
  await click(page, "button", "Remove condition");
  await fill(page, "Total limit", "5,000");
  await fill(page, "Priority", "101");
  await click(page, "button", "Review changes");
  assert.match(await errorAt("Priority"), /100/);
  await menu(page, "Reports");
  await page.goBack();
  await fill(page, "Priority", "100");
  await click(page, "button", "Emergency Exclude");
  await sees(page, "Receipt");
  await publish(page);
  const { description, budget, emergencyExcluded } = await call("offers/tea");
  assert.deepEqual([description, budget.maxImpressions, emergencyExcluded], ["Half an hour of typing", 5000, true]);
});

test("the builder never rewrites a rule that it cannot show, and keeps the fields that a row hides", async () => {
  const config = { attribute: "tier", operator: "in", value: ["GOLD"], ignoreCase: true, onMissing: "pass" };
  const others = [
    rule("Text", { ruleType: "expression", config: { expression: "customer.age  >  1 || true" } }),
    rule("Soft", { stage: "match" }),
    rule("Paused", { status: "paused" }),
    rule("Shared", {
      scope: null,
      scopeId: null,
      scopes: [
        { scope: "offer", scopeId: "tea" },
        { scope: "channel", scopeId: "web" },
      ],
    }),
  ];
  await call("import", { "qualification-rules": [rule("Row", { config }), ...others] });
  const [before, page] = [await rules(), await open("offers?id=tea")];
  await sees(page, "customer.age > 1 || true");
  assert.equal(await page.getByRole("group", { name: "Condition" }).count(), 1);
  await fill(page, "Value", "silver");
  await publish(page);
  const [edited, ...rest] = await rules();
  assert.deepEqual([edited.name, edited.config, rest], ["Row", { ...before[0].config, value: ["GOLD", "silver"] }, before.slice(1)]);
});

test("a group admits who meets any of its rows, and the count says who lacks an attribute", async () => {
  const page = await open("offers?id=tea");
  await click(page, "button", "+ Any of several");
  const first = page.getByRole("group", { name: "Condition" }).first();
  await fill(first, "Attribute", "country");
  await first.getByLabel("Value", { exact: true }).focus();
  await first.locator("option[value=FR]").waitFor({ state: "attached" });
  await fill(first, "Value", "fr");
  await click(page.getByRole("group", { name: "Condition" }).last(), "button", "Remove condition");
  await sees(page, 'Some customers have "FR"');
  await click(page, "button", "Remove fr");
  await fill(first, "Value", "FR");
  await click(page, "button", "+ Alternative");
  await fill(lastRow(page), "Attribute", "age");
  await choose(lastRow(page), "Operator", "Is less than");
  await fill(lastRow(page), "Value", "5");
  await sees(page, "23 customers left. 12 have no age.");
  await inspect(page, "any-group");
  await publish(page);
  const gets = async (number) => (await call("simulate", { customerId: `c${number}`, channel: "web" })).count;
  assert.equal((await Promise.all(Array.from({ length: CUSTOMERS }, (_, number) => gets(number)))).filter(Boolean).length, 23);
});

test("the review page hides and misstates nothing that a drafter writes", async () => {
  const draftConfig = { version: 2, nodes: [{ id: "all", type: "inventory", phase: 1, position: 0 }] };
  await call("import?publish=true", {
    "decision-flows": [
      { key: "open", name: "No rules", draftConfig },
      { id: "strict", key: "strict", name: "Strict", draftConfig },
    ],
    creatives: [{ id: "card", name: "Card", offerId: "tea", channelId: "web", content: { text: "Terms" } }],
  });
  const page = await open("");
  const decoy = { kind: "decision-flows", id: "open", create: true, set: { key: "other", name: "Decoy" } };
  for (const [changes, text] of [
    [[{ kind: "settings", set: { defaultFlowKey: "open" } }, decoy], "No rules (open)"],
    [[{ kind: "offers", id: "tea", set: { schedule: { endDate: "2099-01-31T10:00:00+02" } } }], "31 Jan 2099, 08:00"],
    [[{ kind: "creatives", id: "card", set: { content: { text: "Terms", links: [{ length: 0, url: "hidden" }, ""] } } }], '"url":"hidden"'],
    [[{ kind: "creatives", id: "card", set: { content: [["text", "Terms"]] } }], '[["text","Terms"]]'],
    [
      [{ kind: "qualification-rules", set: rule("R", { config: { attribute: "country", operator: "neq", value: "DE or AT" } }) }],
      'country is not "DE or AT"',
    ],
    [[{ kind: "decision-flows", id: "strict", set: { draftConfig: null } }], "Draft › all › Type"],
    [[{ kind: "creatives", id: "card", set: { content: { caps: [null, { limit: 5, scope: "Call us" }] } } }], '"scope":"Call us"'],
    [[{ kind: "creatives", id: "card", set: { content: { daysOfWeek: 499, text: "1" } } }], /499/],
    [[{ kind: "creatives", id: "card", set: { content: { text: "1" } } }], '"1"'],
    [[{ kind: "offers", id: "tea", set: { metadata: { note: "" } } }], /note.\s*None\s*\x22\x22/],
    [[{ kind: "contact-policies", set: { name: "P", ruleType: "cooldown", bypassable: false, config: { cooldownHours: 1 } } }], "Bypassable"],
    [
      [{ kind: "contact-policies", set: { name: "P", ruleType: "time_window", config: { start: "08:00", end: "21:00" } } }],
      "Allows contact only from 08:00 to 21:00",
    ],
    [
      [{ kind: "qualification-rules", set: rule("R", { config: { attribute: 'customer["attributes.vip"]', operator: "exists" } }) }],
      /customer\[.*has a value/,
    ],
    [
      [{ kind: "qualification-rules", set: rule("R", { ruleType: "offer_attribute", config: { field: "margin", operator: "gt", value: 5 } }) }],
      "the offer's margin is more than 5",
    ],
  ]) {
    await page.goto(`${node.url}/console#/changes?id=${(await call("change-sets", { name: "Harmless", changes })).id}`);
    await sees(page, text);
  }
});

test("the review counts the audience that a change leaves", async () => {
  const config = { attribute: "tier", operator: "eq", value: "gold" };
  await call("import", { offers: [{ id: "cake", name: "Cake" }], "qualification-rules": [rule("Gold", { id: "gold", config })] });
  const page = await open("");
  const [edit, tea] = [(set) => ({ kind: "qualification-rules", id: "gold", set }), (set) => ({ kind: "offers", id: "tea", set })];
  const create = (name, more) => ({ kind: "qualification-rules", set: rule(name, more) });
  for (const [changes, text] of [
    [[tea({ priority: 1 })], "30 of 60 customers qualify"],
    [[tea({ priority: 1 }), edit({ scopeId: "cake" })], "60 of 60 customers qualify"],
    [[create("French", { scopeId: "Tea", config: { ...config, attribute: "country", value: "FR" } })], "10 of 60 customers qualify"],
    [[edit({ scope: "channel", scopeId: "web" })], "60 of 60 customers qualify"],
    [[tea({ kind: "fallback" })], "Every customer qualifies."],
    [Array.from({ length: 50 }, (_, number) => create(`R${number}`)), "No count: the list of rules must have at most 50 items."],
  ]) {
    await page.goto(`${node.url}/console#/changes?id=${(await call("change-sets", { name: "Audience", changes })).id}`);
    await sees(page, text);
  }
});

test("a form takes no input while it is being saved, and only edits of one value are contested", async () => {
  await call("offers/tea", { frequencyCaps: { perCustomer: { monthly: 20 } } }, "PUT");
  const page = await open("offers?id=tea");
  await fill(page, "Per day", "3");
  await call("offers/tea", { frequencyCaps: { perCustomer: { weekly: 8 } } }, "PUT");
  await click(page, "button", "Review changes");
  await sees(page, "Somebody else has changed this offer.");
  assert.equal(await page.getByText("would replace theirs").count(), 0);
  await click(page, "button", "Apply my changes on top");

  let isLocked;
  await page.route("**/change-sets?wait=all", async (route) => {
    isLocked = await page.getByLabel("Per day").isDisabled();
    await route.continue();
  });
  await click(page, "button", "Review changes");
  await sees(page, "What changes");
  assert.ok(isLocked);
});

test("a flow's branches are edited as steps, and a misshapen draft can be repaired", async () => {
  const nodes = [
    { id: "all", type: "inventory", phase: 1, position: 0 },
    { id: "who", type: "conditional", phase: 1, position: 1, config: { branches: "x" } },
  ];
  const { id } = await call("decision-flows", { key: "main", name: "Main", draftConfig: { version: 2, nodes } });
  const page = await open(`decision-flows?id=${id}`);
  await page.locator("summary", { hasText: "Conditional" }).click();
  await fill(page, "Branches", "[]");
  await click(page, "button", "Save draft");
  await sees(page, "Saved.");
  await page.locator("summary", { hasText: "Conditional" }).click();
  await click(page, "button", "+ Branch");
  const branch = page.getByRole("group", { name: "Branch 1" });
  await fill(branch, "When", "customer.tier == 'gold'");
  await choose(branch, "New step", "Filter");
  await click(branch, "button", "Add step");
  await click(branch, "button", "+ Condition");
  await fill(branch, "Field", "name");
  await fill(branch, "Value", "Coffee");
  await inspect(page, "flow-branch");
  await publish(page, "Review and publish");
  const count = async (customerId) => (await call("simulate", { customerId, channel: "web", decisionFlowKey: "main" })).count;
  assert.deepEqual([await count("c0"), await count("c1")], [0, 1]);
});

test("a form continues a change from the API without altering it", async () => {
  const expression = { ruleType: "expression", config: { expression: "customer.age > 0" } };
  await call("import", {
    categories: [{ name: "Wine" }],
    "qualification-rules": [rule("Adults", { scope: "category", scopeId: "Wine" }), rule("Old")],
  });
  const changes = [
    { kind: "offers", id: "Tea", set: { category: "Wine", schedule: { endDate: "2099-01-31T23:59:59" } } },
    { kind: "qualification-rules", id: "Old", set: expression },
    { kind: "qualification-rules", set: rule("Legal 42", { scopeId: "Tea" }) },
    { kind: "channels", set: { name: "app" } },
  ];
  const set = await call("change-sets", { name: "From a script", changes });
  const page = await open(`offers?id=tea&change=${set.id}`);
  await sees(page, "Category Wine");
  await fill(page, "End date", "2099-02-28");
  await click(page, "button", "Review changes");
  await sees(page, "What changes");
  set.effects[0].after.schedule.endDate = "2099-02-28T23:59:59";
  assert.deepEqual((await call(`change-sets/${set.id}`)).effects, set.effects);
});

test("numbers with a comma are refused in a list, and a conflict never mixes two types of rule", async () => {
  const { id } = await call("qualification-rules", rule("Age", { config: { attribute: "age", operator: "neq", value: 1 } }));
  const page = await open("offers?id=tea");
  await fill(page, "Value", "100,200");
  await click(page, "button", "Review changes");
  await sees(page, "Enter 100200 for one number, or 100, 200 for several.");
  await fill(page, "Value", "100, 200");
  await call(`qualification-rules/${id}`, { ruleType: "segment_required", config: { requiredSegments: ["gold"] } }, "PUT");
  await click(page, "button", "Review changes");
  await click(page, "button", "Apply my changes on top");
  await publish(page);
  const [{ config }] = await rules();
  assert.deepEqual([config.operator, config.value], ["not_in", [1, 100, 200]]);
});

test("a preview shows HTML, but runs no script and cannot be led to another page", async () => {
  const content = `<img name="body" src="${PICTURES}/a.svg" onload="top.document.title = 'ran'"><a href="/livez">First</a><script>top.document.title = "ran"</script>`;
  await call("creatives", { name: "Banner", offerId: "tea", channelId: "web", status: "active", contentType: "text/html", content });
  const page = await open("offers?id=tea");
  const frame = page.frameLocator("iframe");
  await frame.locator("img").evaluate((image) => image.decode());
  await frame.getByText("First").click({ force: true });
  await fill(page, "Content", "<b>Second</b>");
  await frame.locator("b").waitFor();
  assert.equal(await page.title(), "Tea · Proffer");
});

test("every kind of entity has a list, and a form for each of its types", async () => {
  const page = await open("");
  const { paths } = await call("openapi.json");
  const kinds = Object.values(paths).flatMap(({ get }) => get?.["x-entity"]?.kind ?? []);
  assert.ok(kinds.length >= 15);
  for (const kind of kinds.filter((kind) => !/^(offers|.*categories|decision-flows)$/.test(kind))) {
    await page.goto(`${node.url}/console#/${kind}`);
    await page.getByRole("link", { name: /^\+ New/ }).click();
    await page.getByLabel("Name", { exact: true }).waitFor();
    const types = page.getByLabel("Type", { exact: true });
    for (let index = (await types.locator("option").count()) - 1; index >= 0; index--) await types.selectOption({ index });
    await inspect(page, `new-${kind}`);
  }
});

test("a kind that the Studio has never heard of gets a screen", async () => {
  const page = await newPage(browser, [node.url]);
  await page.route("**/openapi.json", async (route) => {
    const document = await (await route.fetch()).json();
    const { get, post } = document.paths["/api/v1/channels"];
    document.paths["/api/v1/gift-cards"] = { get: { ...get, "x-entity": { kind: "gift-cards", noun: "gift card", merged: [] } }, post };
    await route.fulfill({ json: document });
  });
  await page.goto(`${node.url}/console#/gift-cards?new`);
  await signIn(page);
  await page.getByRole("heading", { name: "New gift card" }).waitFor();
  await page.getByLabel("Coupling mode").waitFor();
  await page.getByRole("navigation", { name: "Menu" }).getByRole("link", { name: "Gift cards" }).waitFor();
});

test("a generated form edits only what the user has changed, and archives", async () => {
  const { id, config } = await call("contact-policies", { name: "Cap", ruleType: "frequency_cap", config: { maxPerDay: 1, maxPerWeek: 3 } });
  const page = await open(`contact-policies?id=${id}`);
  await fill(page, "Max per day", "");
  await publish(page);
  assert.deepEqual((await call(`contact-policies/${id}`)).config, { ...config, maxPerDay: null });
  await click(page, "link", "Open Cap");
  await publish(page, "Archive");
  assert.equal((await call(`contact-policies/${id}`)).status, "archived");
});

test("an upload asks about an ambiguous column, names bad lines, and writes only after a dry run", async () => {
  const page = await open("upload");
  const upload = (text) => page.getByLabel("CSV file").setInputFiles({ name: "a.csv", mimeType: "text/csv", buffer: Buffer.from(text) });
  await upload('Customer ID;zip;spent;note\nann;01067;5.000;"a;\nb"\nnull;10115;7;\n');
  await click(page, "button", "Dry run");
  await sees(page, 'Choose the type of the column "spent"');
  await choose(page, "Type of spent", "Number, as 1.234,5");
  await click(page, "button", "Dry run");
  await sees(page, "Line 4: customerId");
  await upload("Customer ID\nann\nann\n");
  await click(page, "button", "Dry run");
  await sees(page, "Line 3 has the same customerId as line 2.");
  await upload('Customer ID;zip;spent;note;segments\nann;01067;5,5;"a;\nb";vip|new\n');
  await fill(page, "Import zip as", "postcode");
  await click(page, "button", "Dry run");
  await sees(page, "Nothing is imported yet.");
  await inspect(page, "upload-mapped");
  await assert.rejects(call("profiles/ann"));
  await click(page, "button", "Import 1 customer");
  await sees(page, "Imported 1 customer.");
  const { attributes, segments } = await call("profiles/ann");
  assert.deepEqual([attributes, segments.sort()], [{ postcode: "01067", spent: 5.5, note: "a;\nb" }, ["new", "vip"]]);
});

test("CSV is split as RFC 4180 says, and no type is guessed if two fit", () => {
  assert.deepEqual(parse('a,"b,c"\r\n"x""y",\r\n\r\n1,').rows, [
    { line: 2, cells: ['x"y', ""] },
    { line: 4, cells: ["1", ""] },
  ]);
  for (const text of ['a,b\n"x,y', "a,b\n1,2,3", 'a\n"x"y', "a,b"]) assert.throws(() => parse(text), text);
  const columns = {
    "5.000": "",
    "5.000 1.5": "number",
    "1,5": "commaNumber",
    "007": "text",
    "03/04/2027": "",
    "13/04/2027": "dayFirst",
    "2027-02-30": "text",
    "yes no": "boolean",
    "1 0": "number",
    "-008": "text",
    NO: "",
    "2027-01-01T25:00": "text",
  };
  for (const [cells, type] of Object.entries(columns)) assert.equal(guessType(cells.split(" ")), type, cells);
});

test("a customer's page shows the profile and history, and records an opt-out", async () => {
  const { recommendationId } = await call("recommend", { customerId: "c0", channel: "web" });
  await call("respond", { customerId: "c0", recommendationId, rank: 1, outcome: "impression", idempotencyKey: "1" });
  const page = await open("customers?customer=c0");
  await page.getByRole("row", { name: /Impression Tea web/ }).waitFor();
  await sees(page, "gold");
  await choose(page, "Opt out of", "Channel web");
  await click(page, "button", "Opt out");
  await sees(page, /^Opted out$/);
  assert.equal((await call("simulate", { customerId: "c0", channel: "web" })).count, 0);
});

test("a new key works, and after its rotation the user signs in again without losing input", async () => {
  const admin = await open("api-keys");
  await click(admin, "button", "+ New Key");
  await fill(admin, "Name", "Maria");
  await choose(admin, "The key is for", "A marketer");
  await confirm(admin, "Create key");
  const secret = () => admin.locator(".notice pre").textContent();
  const page = await open("offers?id=tea", await secret());
  await fill(page, "Priority", "7");
  await settled(page);
  await click(admin.getByRole("row", { name: "Maria" }), "button", "Rotate");
  await choose(admin, "The old secret stops working", "Now");
  await confirm(admin, "Rotate key");
  const [dialog, key] = [page.getByRole("dialog"), await secret()];
  await fill(dialog, "API key", DEV_KEY);
  await confirm(page, "Sign in");
  await sees(page, "This is another user.");
  await fill(dialog, "API key", key);
  await confirm(page, "Sign in");
  await publish(page);
  assert.equal((await call("offers/tea")).priority, 7);
});
