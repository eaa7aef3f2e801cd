#!/usr/bin/env bash
# Adobe's Web SDK reports a display for an offer that it never put on the page.
#
# Expected: with renderDecisions, the SDK reports a display for each offer that it has rendered, and for no other.
# Happens:  an offer names an element that this page lacks. @adobe/alloy 2.33.1 looks for it for five seconds, and then reports a display.
#           Version 2.19.2 reports only the other offer of the answer, which it has rendered. In both versions that report waits five seconds too.
# Source:   our own run in Chromium, against a stand-in for the edge. The output is in seen.txt, below. The code is on GitHub: adobe/alloy.
# Matters:  displays feed frequency caps, budgets and click rates. A customer can use up "twice a day" on pages that have no such element.
#
# Needs Node.js, npm and Chromium (/usr/bin/chromium, or its path in CHROMIUM).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
2.33.1  on the page: sale  reported as displayed: sale and voucher, after 5 s
2.19.2  on the page: sale  reported as displayed: sale, after 5 s
SEEN

packages=(@adobe/alloy@2.33.1 alloy-old@npm:@adobe/alloy@2.19.2 playwright-core@1.66.1 esbuild@0.28.2)
echo "Running ${packages[*]}"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error "${packages[@]}" > /dev/null

cat > run.cjs <<'JS'
const { readFileSync } = require("node:fs");
const { buildSync } = require("esbuild");
const { chromium } = require("playwright-core");

const queue = `window.__alloyNS = ["alloy"]; window.alloy = (...call) => new Promise((...ends) => alloy.q.push([...ends, call])); alloy.q = [];`;
const oldEntry = `import { createInstance } from "alloy-old"; window.alloy = createInstance({ name: "alloy" });`;
const versions = {
  "2.33.1": queue + readFileSync("node_modules/@adobe/alloy/dist/alloy.min.js", "utf8"),
  "2.19.2": buildSync({ stdin: { contents: oldEntry, resolveDir: "." }, bundle: true, write: false }).outputFiles[0].text,
};
const offer = (id, selector) => ({
  id, scope: "__view__", scopeDetails: { decisionProvider: "AJO" },
  items: [{ id, schema: "https://ns.adobe.com/personalization/dom-action", data: { type: "setHtml", selector, content: id } }],
});
const handle = [{ type: "personalization:decisions", payload: [offer("sale", "#hero"), offer("voucher", "#basket")] }];

(async () => {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
  for (const [version, content] of Object.entries(versions)) {
    const page = await browser.newPage();
    const displays = [];
    let start;
    await page.route("**/*", (route) => {
      if (route.request().method() === "GET") return route.fulfill({ contentType: "text/html", body: `<div id="hero"></div>` });
      const decisioning = route.request().postDataJSON().events[0].xdm._experience?.decisioning;
      if (!decisioning) start = Date.now();
      else displays.push(`${decisioning.propositions.map(({ id }) => id).join(" and ")}, ${Date.now() - start > 4500 ? "after 5 s" : "at once"}`);
      return route.fulfill({ json: { handle: decisioning ? [] : handle } });
    });
    await page.goto("https://shop.example/");
    await page.addScriptTag({ content });
    await page.evaluate(async () => {
      await alloy("configure", { datastreamId: "shop", orgId: "SHOP@AdobeOrg", edgeDomain: "shop.example", thirdPartyCookiesEnabled: false });
      await alloy("sendEvent", { renderDecisions: true });
    });
    await page.waitForTimeout(9000);
    console.log(`${version}  on the page: ${await page.innerText("body")}  reported as displayed: ${displays.join("; ") || "nothing"}`);
  }
  await browser.close();
})();
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
