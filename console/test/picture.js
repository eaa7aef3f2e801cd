// Makes the README's picture from a running demo: `npm --prefix console run picture`.

import { startBrowser, startDemo } from "./demo.js";
import { click, fill, settled } from "./page.js";

const [demo, browser] = await Promise.all([startDemo("demo", "--listen", "127.0.0.1:0"), startBrowser()]);
const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
const save = (name) => settled(page).then(() => page.screenshot({ path: new URL(`../../docs/guide/${name}.png`, import.meta.url).pathname }));
await page.goto(demo.consoleUrl);
await click(page, "link", "Dashboard");
await save("dashboard");

await click(page, "link", "+ New Offer");
await fill(page, "Name", "Tea for two");
await fill(page, "Per week", "3");
await fill(page, "Total limit", "5,000");
await click(page, "button", "+ Creative");
await fill(page, "Headline", "Tea, {{customer.name|friend}}?");
await fill(page, "Text", "The second pot is on us.");
await fill(page, "Picture URL", "/demo/shop/teapot.svg");
for (const [attribute, values] of [
  ["tier", "gold,"],
  ["country", "DE, AT,"],
]) {
  await click(page, "button", "+ Condition");
  await fill(page.locator(".condition").last(), "Attribute", attribute);
  await fill(page.locator(".condition").last(), "Value", values);
}
await page.getByRole("heading", { name: "Audience" }).click();
await page.setViewportSize({ width: 1280, height: 1180 });
await page.getByRole("heading", { name: "Creatives" }).evaluate((element) => scrollBy(0, element.getBoundingClientRect().top - 34));
await save("studio");
await Promise.all([browser.close(), demo.stop()]);
