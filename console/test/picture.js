// Makes the README's picture from a running demo: `npm --prefix console run picture`.

import { startBrowser, startDemo } from "./demo.js";

const [demo, browser] = await Promise.all([startDemo("demo", "--listen", "127.0.0.1:0"), startBrowser()]);
const page = await browser.newPage({ viewport: { width: 1280, height: 960 } });
await page.goto(demo.consoleUrl);
await page.getByRole("link", { name: "Open an offer" }).click();
await page.getByRole("img", { name: "Use of the budget over time" }).waitFor();
await page.screenshot({ path: new URL("../../docs/guide/console.png", import.meta.url).pathname, fullPage: true });
await Promise.all([browser.close(), demo.stop()]);
