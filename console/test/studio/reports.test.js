// Reads the sources and the notes of a report in the Studio.

import { test } from "node:test";

import { api, startBrowser, startNode } from "../demo.js";
import { click, closePages, inspect, menu, newPage, sees, signIn } from "../page.js";

test("a report names its sources, and warns of mixed currencies", async (context) => {
  const browser = await startBrowser();
  const node = await startNode();
  context.after(() => closePages(browser).finally(() => Promise.all([node.kill(), browser.close()])));

  const call = (path, body) => api(node.url, `/api/v1/${path}`, body);
  await call("offers", { name: "Sale", status: "active" });
  for (const currency of ["EUR", "JPY"]) {
    await call("recommend", { customerId: "ann", currency });
    await call("respond", { customerId: "ann", offerId: "Sale", outcome: "conversion", conversionValue: 50, idempotencyKey: currency });
  }

  const page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console`);
  await signIn(page);
  await menu(page, "Reports");
  await sees(page, "several currencies");

  await page.getByRole("checkbox", { name: "Source" }).check();
  await click(page, "button", "Update");
  await sees(page, "Servers");
  await inspect(page, "report-sources");
});
