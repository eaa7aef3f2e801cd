// Imports the saved tree models of api/tests/models in the Studio, and ranks by one.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { afterEach, beforeEach, after, before, test } from "node:test";

import { DEV_KEY, api, startBrowser, startNode } from "../demo.js";
import { choose, click, closePages, fill, inspect, menu, newPage, sees, signIn } from "../page.js";

let browser, node;

before(async () => (browser = await startBrowser()));
after(() => browser?.close());

const call = (path, body, method) => api(node.url, `/api/v1/${path}`, body, method);
const config = async () => (await call("algorithm-models")).items[0].config;

beforeEach(async () => {
  node = await startNode();
  const offers = ["Tea", "Coffee"].map((name, index) => ({ name, status: "active", priority: 20 + 60 * index, margin: 5 + 20 * index }));
  await call("import", { profiles: [{ customerId: "ann", attributes: { age: 34, tier: "gold" } }], offers });
});

afterEach(() => closePages(browser).finally(node.kill));

async function open(view, key = DEV_KEY) {
  const page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console#/${view}`);
  return signIn(page, key);
}

/** Chooses a saved file. `edit` changes its text. */
function attach(page, label, name, edit = (text) => text) {
  const text = readFileSync(new URL(`../../../api/tests/models/${name}`, import.meta.url), "latin1");
  return page.getByLabel(label, { exact: true }).setInputFiles({ name, mimeType: "text/plain", buffer: Buffer.from(edit(text), "latin1") });
}

/** Gives a feature a name that is no expression. */
const renamed = (text) => text.replace("customer.age", "age/years");
const errorAt = (page, label) => page.locator(".field", { has: page.getByLabel(label, { exact: true }) }).locator(".error");

async function inspectBothWidths(page, picture) {
  await inspect(page, picture);
  await page.setViewportSize({ width: 390, height: 844 });
  await inspect(page, `${picture}-phone`);
  await page.setViewportSize({ width: 1280, height: 900 });
}

async function startImport(key) {
  const page = await open("algorithm-models", key);
  await click(page, "link", "Import model");
  await fill(page, "Name", "Clicks");
  return page;
}

async function save(page) {
  await click(page, "button", "Save");
  await sees(page, "Saved.");
}

async function publish(page) {
  await click(page, "button", "Publish now");
  await sees(page, "Published on");
}

test("a model is checked, mapped and saved, and a new file keeps its expressions", async () => {
  const page = await startImport();
  await attach(page, "Model file", "lightgbm-binary.txt", renamed);
  await sees(page, "The scores were not compared");
  await attach(page, "Check rows", "lightgbm-rank.csv", renamed);
  await sees(page, "The model was not stored.");
  await click(page, "button", "Save");
  await errorAt(page, "Model file").getByText("This file has not passed the check.").waitFor();
  await page.getByText("Training options").click();
  await inspectBothWidths(page, "model-refused");
  await page.getByText("Training options").click();

  await attach(page, "Check rows", "lightgbm-binary.csv", renamed);
  await sees(page, "Mean score");
  assert.equal(await errorAt(page, "Model file").count(), 0);
  await click(page, "button", "Save");
  await errorAt(page, "age/years").getByText("This field is required.").waitFor();
  await fill(page, "age/years", "customer.age +");
  await click(page, "button", "Save");
  await errorAt(page, "age/years").waitFor();
  await inspectBothWidths(page, "model-import");
  await fill(page, "age/years", "customer.age");
  await menu(page, "Offers");
  await page.goBack();
  await sees(page, "Mean score");
  await save(page);
  await sees(page, "binary sigmoid:1 (a probability)");
  await inspect(page, "model");
  const old = await config();
  assert.equal(old.features["age/years"], "customer.age");

  await attach(page, "New model file", "lightgbm-rank.txt", renamed);
  await sees(page, "lambdarank (not a probability)");
  await click(page, "button", "Review changes");
  await page.getByRole("row", { name: /^File LightGBM \(binary.* trees .* LightGBM \(lambdarank/ }).waitFor();
  await inspectBothWidths(page, "model-review");
  await publish(page);
  assert.notEqual((await config()).file, old.file);
  assert.deepEqual((await config()).features, old.features);
});

test("a drafter imports a model without feature names, with an option that its file lacks", async () => {
  const page = await startImport((await call("api-keys", { name: "Dana", roles: ["drafter"] })).key);
  const names = [0, 1, 2, 3, 4].map((index) => `Column_${index}`);
  const unnamed = (text) => text.replace(/feature_names=.*/, `feature_names=${names.join(" ")}`).replace(/pandas_categorical:.*/, "");
  await attach(page, "Model file", "lightgbm-binary.txt", unnamed);
  await sees(page, 'the option "Category codes"');
  await page.getByText("Training options").click();
  await fill(page, "Category codes", "Column_1, Column_4");
  await click(page, "button", "Check again");
  for (const name of names) await fill(page, name, `customer.${name}`);
  await click(page, "button", "Save");
  await sees(page, "This change is not live yet.");
  await sees(page, /LightGBM .* 5 features/);
  await click(page, "link", "Edit");
  assert.equal(await page.getByLabel("Column_4", { exact: true }).inputValue(), "customer.Column_4");
});

test("a flow ranks by a model and explores, and a customer's page shows both", async () => {
  const page = await startImport();
  await attach(page, "Check rows", "xgboost-binary-ubj.csv");
  await attach(page, "Model file", "xgboost-binary-ubj.ubj");
  await sees(page, "Mean score");
  await save(page);

  await menu(page, "Flows");
  await click(page, "link", "+ New Flow");
  await fill(page, "Name", "Trees");
  await fill(page, "Key", "trees");
  const score = page.locator(".item", { has: page.locator("summary b").getByText("Score", { exact: true }) });
  await score.locator("summary").first().click();
  await choose(score, "Method", "Propensity");
  await choose(score, "Model", "Clicks");
  await fill(score, "Epsilon", "1");
  await inspect(page, "model-flow");
  await click(page, "button", "Review and publish");
  await publish(page);

  await menu(page, "General");
  await choose(page, "Default flow", "Trees");
  await page.getByText("More settings").click();
  await click(page, "button", "+ Training data");
  const training = page.getByRole("group", { name: "Training data" });
  await fill(training, "Features", "min(offer.margin, 10)\ncustomer.tier\n");
  await click(training, "button", "+ Model");
  await choose(training, "Model", "Clicks");
  await inspect(page, "model-settings");
  await click(page, "button", "Review changes");
  await publish(page);
  assert.deepEqual((await call("settings")).trainingData, {
    features: ["min(offer.margin, 10)", "customer.tier"],
    modelKeys: ["clicks"],
    tracePercent: 10,
  });

  await page.goto(`${node.url}/console#/customers?customer=ann`);
  await sees(page, "Features that moved the model clicks");
  await sees(page, "Explored");
  await inspectBothWidths(page, "model-why");
});
