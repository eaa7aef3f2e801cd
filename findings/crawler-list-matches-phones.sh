#!/usr/bin/env bash
# The list crawler-user-agents takes an Android 15 build number for a scraper, and Facebook's in-app browser for a link preview.
#
# Expected: without the entries that are tagged as HTTP libraries or browser automation, the list matches no person's browser.
# Happens:  crawler-user-agents 1.60.0 has the pattern AP3A\.240617\.008, described as the scraping service 80legs, whose crawler is called 008.
#           The pattern is the number of an Android 15 build, which apps' web views send. The same phone with another build is a person.
#           The list also matches the browser inside Facebook's Android app. isbot 5.2.5 takes all three for people.
# Source:   our own run. The output is in seen.txt, below. The list is on GitHub: monperrus/crawler-user-agents.
# Matters:  a site that filters with this list drops the impressions and orders of people who come from Instagram or Facebook on such phones.
#
# Needs Node.js and npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
caller                          isbot   crawler-user-agents
Googlebot                       bot     bot: search-engine
Web view, build AP3A.240617.008 person  bot: scanner
Web view, build AP3A.240905.015 person  person
Facebook's in-app browser       person  bot: social-preview
SEEN

echo "Running crawler-user-agents 1.60.0 and isbot 5.2.5"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error crawler-user-agents@1.60.0 isbot@5.2.5 > /dev/null

cat > run.cjs <<'JS'
const list = require("crawler-user-agents");
const { isbot } = require("isbot");

const webView = (build) =>
  `Mozilla/5.0 (Linux; Android 15; CPH2557 Build/${build}; wv) AppleWebKit/537.36 (KHTML, like Gecko) Version/4.0 Chrome/142.0.0.0 Mobile Safari/537.36`;
const callers = {
  Googlebot: "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)",
  "Web view, build AP3A.240617.008": webView("AP3A.240617.008"),
  "Web view, build AP3A.240905.015": webView("AP3A.240905.015"),
  "Facebook's in-app browser": `${webView("AP3A.240905.015")} MetaIAB Facebook`,
};

const row = (name, one, other) => console.log(name.padEnd(32) + one.padEnd(8) + other);
row("caller", "isbot", "crawler-user-agents");
for (const [name, agent] of Object.entries(callers)) {
  const entry = list.find(({ pattern }) => new RegExp(pattern).test(agent));
  row(name, isbot(agent) ? "bot" : "person", entry ? `bot: ${entry.tags}` : "person");
}
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
