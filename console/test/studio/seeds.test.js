// Follows the steps of KaireonAI's documentation through the Studio, on an empty node: its pages on offers and on the business hierarchy,
// and its cross-sell tutorial. The API is used only to check the result.

import assert from "node:assert/strict";
import { afterEach, beforeEach, after, before, test } from "node:test";

import { api, startBrowser, startNode } from "../demo.js";
import { choose, click, closePages, fill, inspect, menu, newPage, sees, signIn } from "../page.js";

let browser, node, page;

before(async () => (browser = await startBrowser()));
after(() => browser?.close());

beforeEach(async () => {
  node = await startNode();
  page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console`);
  await signIn(page);
});

afterEach(() => closePages(browser).finally(node.kill));

const stored = async (kind) => (await api(node.url, `/api/v1/${kind}`)).items;
const pick = (object, ...names) => Object.fromEntries(names.map((name) => [name, object[name]]));

async function save() {
  await click(page, "button", "Save");
  await sees(page, "Saved.");
}

async function publish(review) {
  await click(page, "button", review);
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
}

async function createCategory() {
  // 1. Navigate to Business Hierarchy. 2. Click Create Category.
  await menu(page, "Categories");
  await click(page, "link", "+ New Category");
  // 3. Fill in category details.
  await fill(page, "Name", "Personal Loans");
  await fill(page, "Description", "Personal lending products");
  await choose(page, "Icon", "Banknotes");
  await choose(page, "Color", "Green");
  // 4. Define custom fields.
  const addField = async (name, label, type) => {
    await click(page, "button", "+ Field");
    const field = page.getByRole("group", { name: /^Field \d/ }).last();
    await fill(field, "Field name", name);
    await fill(field, "Label", label);
    await choose(field, "Type", type);
    return field;
  };
  await (await addField("base_rate", "Base APR", "Number")).getByLabel("Required").check();
  // 5. Add computed fields, and validate.
  const computed = await addField("personalized_rate", "Personalized Rate", "Computed");
  await fill(computed, "Formula", "base_rate * (1 - ");
  await choose(computed, "Output type", "Number");
  await click(page, "button", "Validate");
  await computed.locator(".field:has(textarea[aria-invalid]) .error").waitFor();
  await inspect(page, "category-invalid");
  await fill(computed, "Formula", "base_rate * (1 - customer.loyalty_score * 0.01)");
  await click(page, "button", "Validate");
  await sees(page, "The formula is valid.");
  assert.deepEqual([await stored("categories"), await stored("change-sets")], [[], []]);
  // 6. Save.
  await save();
}

async function createSubCategory() {
  // 1. Select parent category. 2. Click Add Sub-Category.
  await menu(page, "Categories");
  await click(page, "link", "Personal Loans");
  await click(page, "link", "+ Sub-Category");
  // 3. Fill in details. 4. Save.
  await sees(page, "Sub-category of Personal Loans");
  await fill(page, "Name", "Debt Consolidation");
  await fill(page, "Description", "Loans for consolidating existing debt");
  await save();
  await page.locator(".tree li li").getByText("Debt Consolidation").waitFor();
}

test("the steps that create a category, a sub-category and an offer work as written", async () => {
  await createCategory();
  await createSubCategory();
  const [category] = await stored("categories");
  assert.deepEqual(pick(category, "icon", "color", "status"), { icon: "banknotes", color: "green", status: "active" });

  // 1. Navigate to Offers. 2. Click + New Offer.
  await menu(page, "Offers");
  await inspect(page, "offers-empty");
  await click(page, "link", "+ New Offer");
  // 3. Fill in basic info.
  await fill(page, "Name", "One loan for all");
  await fill(page, "Description", "Spring campaign");
  await choose(page, "Category", "Personal Loans");
  await choose(page, "Sub-category", "Debt Consolidation");
  // 4. Set priority and business value. Both default to 50.
  for (const [label, value] of [
    ["Priority", "70"],
    ["Business value", "80"],
  ]) {
    assert.equal(await page.getByLabel(label).inputValue(), "50");
    await fill(page, label, value);
  }
  // 5. Configure qualification.
  await page.getByText("Required segments, propensity and recency").click();
  await fill(page, "Propensity threshold", "0.01");
  await fill(page, "Required segments", "high_value, credit_eligible");
  await fill(page, "Recency", "30");
  // 6. Configure budget and schedule.
  await fill(page, "Total limit", "50,000");
  await fill(page, "Daily budget", "2500");
  await fill(page, "Cost per action", "1.50");
  await fill(page, "Start date", "2020-03-15");
  await fill(page, "End date", "2099-06-15");
  await fill(page, "Hours", "08:00");
  await fill(page, "Hours, end", "20:00");
  // 7. Fill custom fields.
  await fill(page, "Base APR", "12.5");
  await sees(page, "base_rate * (1 - customer.loyalty_score * 0.01)");
  // 8. Save as draft, review, then set to active.
  await click(page, "button", "Save as draft");
  await sees(page, "Saved.");
  assert.equal((await stored("offers"))[0].status, "draft");
  await publish("Review and launch");

  const [offer] = await stored("offers");
  assert.deepEqual(
    [
      pick(offer, "status", "subCategoryId", "priority", "businessValue"),
      offer.eligibility,
      pick(offer.budget, "maxImpressions", "maxDailyBudget", "costPerAction"),
      offer.schedule,
    ],
    [
      { status: "active", subCategoryId: category.subCategories[0].id, priority: 70, businessValue: 80 },
      { propensityThreshold: 0.01, recency: 30, requiredSegments: ["high_value", "credit_eligible"], modelReference: null },
      { maxImpressions: 50000, maxDailyBudget: 2500, costPerAction: 1.5 },
      { startDate: "2020-03-15", endDate: "2099-06-15", daysOfWeek: [], timeWindow: { start: "08:00", end: "20:00" } },
    ],
  );
  const request = { customerId: "ann", segments: ["high_value", "credit_eligible"], assume: { loyalty_score: 80 }, at: "2050-01-01T12:00" };
  const decide = async () => (await api(node.url, "/api/v1/simulate", request)).decisions;
  assert.equal((await decide())[0].personalization.personalized_rate, 2.5);

  // Open the offer detail page and click the Emergency Exclude button.
  await click(page, "link", "Open One loan for all");
  await click(page, "button", "Emergency Exclude");
  await sees(page, "Receipt");
  assert.deepEqual(await decide(), []);
});

const HOLDINGS = ["hasChecking", "hasSavings", "hasCreditCard", "hasMortgage", "hasBrokerage"];
const COLUMNS = [
  ["customer_id", "Varchar"],
  ["tenureMonths", "Integer"],
  ["tier", "Varchar"],
  ...HOLDINGS.map((name) => [name, "Boolean"]),
  ["avgMonthlyBalance", "Decimal"],
];
/** Each offer's name, priority, business value, revenue value and conditions. */
const OFFERS = [
  [
    "High-yield savings",
    70,
    40,
    40,
    [
      ["hasChecking", true],
      ["hasSavings", false],
    ],
  ],
  [
    "Rewards credit card",
    80,
    80,
    90,
    [
      ["hasCreditCard", false],
      ["tenureMonths", 6],
    ],
  ],
  [
    "Wealth-management account",
    95,
    95,
    250,
    [
      ["hasBrokerage", false],
      ["tier", ["premium", "private"]],
      ["avgMonthlyBalance", 50000],
    ],
  ],
  [
    "Mortgage pre-approval",
    90,
    90,
    500,
    [
      ["hasMortgage", false],
      ["tenureMonths", 24],
    ],
  ],
];
const WEIGHTS = { Propensity: 0.4, Relevance: 0.15, Impact: 0.35, Emphasis: 0.1, Uplift: 0.5 };

async function buildFlow() {
  await menu(page, "Flows");
  await click(page, "link", "+ New Flow");
  await fill(page, "Name", "Cross-Sell");
  await fill(page, "Key", "cross-sell");
  await choose(page, "New step", "Enrich");
  await click(page, "button", "Add step");
  await click(page, "button", "+ Source");
  await choose(page, "Schema", "customer");
  await fill(page, "Lookup key", "customer_id");
  await fill(
    page,
    "Fields",
    COLUMNS.slice(1)
      .map(([name]) => name)
      .join(),
  );
  const open = async (name) => {
    const step = page.locator("li.item", { has: page.locator("summary b", { hasText: name }) });
    await step.locator("summary").first().click();
    return step;
  };
  const score = await open("Score");
  await choose(score, "Method", "Formula");
  await click(score, "button", "+ Formula");
  for (const [name, weight] of Object.entries(WEIGHTS)) await fill(score, `${name} weight`, String(weight));
  await fill(await open("Rank"), "Max candidates", "5");
  await click(page, "button", "+ Experiment");
  await page.getByLabel("Enabled").check();
  await fill(page, "Holdout percent", "10");
  await choose(page, "Control group action", "No offers");
  await inspect(page, "flow-new");
  await publish("Review and publish");
}

test("the cross-sell tutorial is built through screens alone", async () => {
  // 1. Define the schema with product holdings.
  await menu(page, "Schemas");
  await click(page, "link", "+ New Schema");
  await fill(page, "Name", "customer");
  await fill(page, "Display name", "Customer");
  for (const [name, type] of COLUMNS) {
    await click(page, "button", "+ Field");
    const field = page.getByRole("group", { name: /^Field \d/ }).last();
    await fill(field, "Name", name);
    await choose(field, "Data type", type);
    if (name === "customer_id") await field.getByLabel("Unique").check();
  }
  await save();

  // 2. Define cross-sell offers. 3. Attach holding-aware qualification rules.
  await menu(page, "Categories");
  await click(page, "link", "+ New Category");
  await fill(page, "Name", "cross-sell");
  await save();
  for (const [name, priority, businessValue, revenueValue, conditions] of OFFERS) {
    await menu(page, "Offers");
    await click(page, "link", "+ New Offer");
    await choose(page, "Category", "cross-sell");
    for (const [label, value] of Object.entries({ Name: name, Priority: priority, "Business value": businessValue, "Revenue value": revenueValue }))
      await fill(page, label, String(value));
    for (const [attribute, value] of conditions) {
      await click(page, "button", "+ Condition");
      const row = page.getByRole("group", { name: "Condition" }).last();
      await fill(row, "Attribute", attribute);
      if (typeof value === "number") await choose(row, "Operator", "Is at least");
      await (typeof value === "boolean" ? choose(row, "Value", value ? "Yes" : "No") : fill(row, "Value", String(value)));
    }
    await publish("Review and launch");
  }
  const operatorOf = (value) => (Array.isArray(value) ? "in" : typeof value === "number" ? "gte" : "eq");
  assert.deepEqual(
    (await stored("qualification-rules")).map(({ config }) => [config.attribute, config.operator, config.value]),
    OFFERS.flatMap((offer) => offer[4].map(([attribute, value]) => [attribute, operatorOf(value), value])),
  );

  // 4. Create the delivery channels.
  for (const name of ["email", "in_app", "branch"]) {
    await menu(page, "Channels");
    await click(page, "link", "+ New Channel");
    await fill(page, "Name", name);
    await choose(page, "Coupling mode", "Partial");
    await save();
  }

  // 5. Wire the uplift-aware decision flow. 6. Its holdout feeds the uplift signal.
  await buildFlow();
  const [{ draftConfig }] = await stored("decision-flows");
  assert.deepEqual(
    draftConfig.nodes.map(({ type }) => type),
    ["inventory", "enrich", "qualify", "contact_policy", "score", "rank", "response"],
  );
  assert.deepEqual(
    Object.values(pick(draftConfig.nodes[4].config.formula, ...Object.keys(WEIGHTS).map((name) => `${name.toLowerCase()}Weight`))),
    Object.values(WEIGHTS),
  );
  assert.deepEqual(pick(draftConfig.flowConfig.experiment, "enabled", "holdoutPercent"), { enabled: true, holdoutPercent: 10 });

  // 7. Get a recommendation, for a premium customer of 36 months without a credit card.
  await menu(page, "Customers");
  await click(page, "link", "Upload CSV");
  await choose(page, "Import into", "Rows of the schema customer");
  const csv = `${COLUMNS.map(([name]) => name).join()}\ncust_42,36,premium,yes,no,no,yes,no,12000.50\n`;
  await page.getByLabel("CSV file").setInputFiles({ name: "customers.csv", mimeType: "text/csv", buffer: Buffer.from(csv) });
  await click(page, "button", "Dry run");
  await click(page, "button", "Import 1 row");
  await sees(page, "Imported 1 row.");
  await menu(page, "Customers");
  await fill(page, "Customer ID", "cust_42");
  await choose(page, "Channel", "in_app");
  await choose(page, "Flow", "cross-sell");
  await click(page, "button", "Why?");
  const proposed = page.getByRole("table", { name: "Proposed offers" }).getByRole("link");
  await proposed.first().waitFor();
  assert.deepEqual(await proposed.allTextContents(), ["Rewards credit card", "High-yield savings"]);

  // 9. Layer contact frequency.
  await menu(page, "Contact policies");
  await click(page, "link", "+ New Contact Policy");
  await fill(page, "Name", "Four a month");
  await choose(page, "Type", "Customer total cap");
  await fill(page, "Max total", "4");
  await choose(page, "Period type", "Monthly");
  await publish("Review changes");
  assert.deepEqual(pick((await stored("contact-policies"))[0].config, "maxTotal", "periodType"), { maxTotal: 4, periodType: "monthly" });
});
