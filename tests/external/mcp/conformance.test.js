// The official conformance tests. Each server scenario either runs, or is listed here with the reason why it does not apply.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { after, test } from "node:test";
import { promisify } from "node:util";

import { start } from "./node.js";

const APPLICABLE = {
  "2025-11-25": ["server-initialize", "ping", "tools-list", "dns-rebinding-protection"],
  "2026-07-28": ["server-stateless", "tools-list", "dns-rebinding-protection", "caching", "http-header-validation", "server-sse-multiple-streams"],
};
const NOT_APPLICABLE = [
  [/^(tools-call-|json-schema-|http-custom-header-)/, "they call the suite's own sample tools, such as test_simple_text"],
  [/^(server-session-lifecycle|server-sse-polling)$/, "Proffer has no sessions and no streams"],
  [/^(resources-|sep-2164-|prompts-|completion-|logging-)/, "Proffer declares only the capability tools"],
  [/^(elicitation-|input-required-)/, "no tool asks the client for input"],
  [/^(tasks-|sep-2640-)/, "they test the optional extensions for tasks and skills"],
];

const conformance = (...options) => promisify(execFile)("node_modules/.bin/conformance", options);
const { endpoint, key } = await start();

// The suite cannot send a key. This proxy adds one, and changes nothing else.
const proxy = createServer((from, to) => {
  const options = { method: from.method, path: from.url, headers: { ...from.headers, "x-api-key": key } };
  from.pipe(request(endpoint, options, (answer) => answer.pipe(to.writeHead(answer.statusCode, answer.headers))).on("error", () => to.destroy()));
});
await once(proxy.listen(0, "127.0.0.1"), "listening");
after(() => proxy.close());

for (const [version, scenarios] of Object.entries(APPLICABLE)) {
  for (const scenario of scenarios) {
    test(`${scenario}, ${version}`, async (context) => {
      const options = ["--scenario", scenario, "--spec-version", version, "--expected-failures", "untestable.yaml"];
      const running = conformance("server", "--url", `http://127.0.0.1:${proxy.address().port}/mcp`, ...options);
      const { stdout } = await running.catch((error) => assert.fail(error.stdout + error.stderr));
      context.diagnostic(stdout.match(/Passed: [1-9].*/)[0]);
    });
  }
}

test("every other scenario has a reason not to run", async (context) => {
  const listed = [...(await conformance("list", "--server")).stdout.matchAll(/^ +- (\S+)/gm)].map(([, name]) => name);
  let others = listed.filter((name) => !Object.values(APPLICABLE).flat().includes(name));
  for (const [pattern, reason] of NOT_APPLICABLE) {
    context.diagnostic(`Not run, because ${reason}: ${others.filter((name) => pattern.test(name)).join(", ")}`);
    others = others.filter((name) => !pattern.test(name));
  }
  assert.deepEqual(others, []);
});
