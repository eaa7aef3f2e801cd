#!/usr/bin/env bash
# After speculation rules prefetch a click address, Chromium never sends the real click, although the redirect says no-store.
#
# Expected: a server can ignore a request with Sec-Purpose: prefetch and redirect it with Cache-Control: no-store. The real click then arrives and counts.
# Happens:  that holds for <link rel=prefetch>. With speculation rules, Chromium 156 reuses the redirect, and the server sees no click at all.
#           If the server answers the prefetch with an error, the real click arrives. Sec-Fetch-Mode tells the two kinds of prefetch apart.
# Source:   our own run against a server that records the requests. The output is in seen.txt, below.
# Matters:  a click tracker that counts prefetches counts too many clicks, and one that only skips them loses real ones.
#
# Needs Node.js, npm and Chromium, at /usr/bin/chromium or at the path in CHROMIUM.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
link, answered with 302:  prefetch (no-cors), click
rules, answered with 302: prefetch (navigate)
rules, answered with 403: prefetch (navigate), click
SEEN

echo "Running Chromium with playwright-core 1.66.1"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error playwright-core@1.66.1 > /dev/null

cat > run.cjs <<'JS'
const { once } = require("node:events");
const { createServer } = require("node:http");
const { chromium } = require("playwright-core");

const hints = {
  link: `<link rel="prefetch" href="/click">`,
  rules: `<script type="speculationrules">{"prefetch": [{"urls": ["/click"]}]}</script>`,
};

let hint, status, seen;
const server = createServer(({ url, headers }, response) => {
  if (url !== "/click") return response.setHeader("Content-Type", "text/html").end(url === "/" ? `<a href="/click">Ad</a>${hints[hint]}` : "Sale");
  const isPrefetch = "sec-purpose" in headers;
  seen.push(isPrefetch ? `prefetch (${headers["sec-fetch-mode"]})` : "click");
  response.writeHead(isPrefetch ? status : 302, { Location: "/sale", "Cache-Control": "no-store" }).end();
  server.emit("asked");
});

server.listen(0, "127.0.0.1", async () => {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
  for ([hint, status] of [["link", 302], ["rules", 302], ["rules", 403]]) {
    seen = [];
    const page = await browser.newPage();
    await Promise.all([once(server, "asked"), page.goto(`http://127.0.0.1:${server.address().port}/`)]);
    await page.waitForTimeout(2000);
    await Promise.all([page.waitForURL("**/sale"), page.click("a")]);
    console.log(`${hint}, answered with ${status}:`.padEnd(26) + seen.join(", "));
  }
  await browser.close();
  server.close();
});
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
