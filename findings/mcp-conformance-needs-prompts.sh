#!/usr/bin/env bash
# An MCP server without prompts fails one of two official conformance checks, whether it answers prompts/list or not.
#
# Expected: prompts are an optional capability, so a server that has only tools can pass every check about them.
# Happens:  in @modelcontextprotocol/conformance 0.2.0-alpha.12, the scenario server-stateless fails a server that answers prompts/list
#           without declaring prompts. The scenario caching fails a server that answers "method not found", and does not look at what it declares.
#           Only a server that declares prompts, even if it has none, passes both.
# Source:   our own run against the small server below. The output is in seen.txt. The code is on GitHub: modelcontextprotocol/conformance.
# Matters:  a report of these scenarios shows a failure for a correct server, and rewards one that declares a capability that it does not have.
#
# Needs micromamba, for Node.js 22. Set PORT to choose the server's port.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
declares tools          answers method not found  server-stateless SUCCESS  caching FAILURE
declares tools          answers an empty list     server-stateless FAILURE  caching SUCCESS
declares tools,prompts  answers an empty list     server-stateless SUCCESS  caching SUCCESS
SEEN

echo "Running @modelcontextprotocol/conformance 0.2.0-alpha.12"
micromamba create --quiet --yes --prefix "$folder/node" --channel conda-forge nodejs=22 > /dev/null
PATH=$folder/node/bin:$PATH
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error @modelcontextprotocol/conformance@0.2.0-alpha.12 > /dev/null

cat > run.mjs <<'JS'
import { execFile } from "node:child_process";
import { once } from "node:events";
import { globSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

let declared, hasList;
const server = createServer(async (request, response) => {
  const { id, method } = await json(request);
  const capabilities = Object.fromEntries(declared.map((name) => [name, {}]));
  const found = {
    "server/discover": { supportedVersions: ["2026-07-28"], capabilities },
    "tools/list": { tools: [] },
    "prompts/list": hasList && { prompts: [] },
  }[method];
  const result = { resultType: "complete", ttlMs: 0, cacheScope: "private", ...found };
  response.writeHead(found ? 200 : 404, { "Content-Type": "application/json" });
  response.end(JSON.stringify({ jsonrpc: "2.0", id, ...(found ? { result } : { error: { code: -32601, message: "Method not found" } }) }));
});
await once(server.listen(process.env.PORT ?? 0, "127.0.0.1"), "listening");

// Returns the status of one check. This server is too small to pass the scenario's other checks.
async function status(scenario, check) {
  rmSync("results", { recursive: true, force: true });
  const url = `http://127.0.0.1:${server.address().port}/mcp`;
  const options = ["server", "--url", url, "--scenario", scenario, "--spec-version", "2026-07-28", "--output-dir", "results"];
  await new Promise((done) => execFile("node_modules/.bin/conformance", options, done));
  return `${scenario} ${JSON.parse(readFileSync(globSync("results/*/checks.json")[0])).find(({ id }) => id === check).status}`;
}

for ([declared, hasList] of [[["tools"], false], [["tools"], true], [["tools", "prompts"], true]]) {
  const stateless = await status("server-stateless", "sep-2575-server-declares-prompts-in-discover");
  const caching = await status("caching", "sep-2549-prompts-list-caching-hints");
  const answer = hasList ? "an empty list" : "method not found";
  console.log(`declares ${declared}`.padEnd(24) + `answers ${answer}`.padEnd(26) + `${stateless}  ${caching}`);
}
server.close();
JS

node run.mjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
