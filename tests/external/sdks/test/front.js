// The load balancer in front of the cluster. It ends TLS, serves the shop's page, and records every other call.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { fileURLToPath } from "node:url";

import { buildSync } from "esbuild";

import { BINARY } from "../../../harness/nodes.mjs";
import { folder, nextNode } from "./cluster.js";

const PACKAGES = fileURLToPath(new URL("../node_modules", import.meta.url));
const PAGE = `<!doctype html><title>Shop</title><link rel="icon" href="data:,"><div id="hero">Nothing yet</div><div id="side">Nothing yet</div>`;
/** Adobe's bundle takes its calls from a queue that the page has set up. */
const QUEUE = `window.__alloyNS = ["alloy"]; window.alloy = (...call) => new Promise((...ends) => alloy.q.push([...ends, call])); alloy.q = [];`;

/** The package of 2.19.2 has only modules. */
const OLD_ALLOY = `import { createInstance } from "alloy-2.19"; window.alloy = createInstance({ name: "alloy" });`;

/** Bundles a module with its imports, as a site would. */
export const bundle = (contents, resolveDir) => buildSync({ stdin: { contents, resolveDir }, bundle: true, write: false }).outputFiles[0].text;

function pages() {
  const page = (...scripts) => ["text/html", PAGE + scripts.join("")];
  const script = (code) => ["text/javascript", code];
  return {
    "/alloy-2.33.1": page(`<script>${QUEUE}</script>`, `<script src="/alloy.min.js"></script>`),
    "/alloy-2.19.2": page(`<script src="/alloy-old.js"></script>`),
    "/kevel": page(`<script src="/kevel.js"></script>`),
    "/alloy.min.js": script(readFileSync(join(PACKAGES, "@adobe/alloy/dist/alloy.min.js"))),
    "/alloy-old.js": script(bundle(OLD_ALLOY, PACKAGES)),
    "/kevel.js": script(readFileSync(join(PACKAGES, "@adzerk/decision-sdk/dist/adzerk-decision-sdk.js"))),
  };
}

function parse(bytes) {
  try {
    return JSON.parse(bytes);
  } catch {
    return bytes;
  }
}

async function forward(request, bytes, path) {
  const headers = { ...request.headers, "x-forwarded-for": "203.0.113.7", "x-forwarded-proto": request.socket.encrypted ? "https" : "http" };
  delete headers.connection;
  const [answer] = await once(http.request(nextNode().url + path, { method: request.method, headers, agent: false }).end(bytes), "response");
  for (const name of ["connection", "content-length", "transfer-encoding"]) delete answer.headers[name];
  return { status: answer.statusCode, headers: answer.headers, body: parse(await buffer(answer)) };
}

const servers = [];

export const front = {
  /** The calls of this test, in the order of their arrival. A call gets its `answer` when that is sent. */
  calls: [],
  /** A test may set this to `(call, forward) => answer`. An answer is `{status, headers, body}`. Without one, the connection breaks. */
  intercept: null,
  /** The port with TLS, and the address without. */
  port: 0,
  plainHost: "",

  async start() {
    const files = pages();
    async function serve(request, response) {
      const url = new URL(`https://${request.headers.host}${request.url}`);
      if (url.hostname.startsWith("www.")) {
        const [type, content] = files[url.pathname] ?? ["text/html", PAGE];
        return response.writeHead(200, { "content-type": `${type}; charset=utf-8` }).end(content);
      }
      const bytes = await buffer(request);
      const { method, headers } = request;
      const call = { at: Date.now(), method, host: url.host, path: url.pathname, query: Object.fromEntries(url.searchParams), headers };
      front.calls.push(Object.assign(call, { body: parse(bytes) }));
      const send = (path = request.url) => forward(request, bytes, path);
      call.answer = await (front.intercept ? front.intercept(call, send) : send());
      if (!call.answer) return response.destroy();
      const { body = Buffer.alloc(0) } = call.answer;
      response.writeHead(call.answer.status, call.answer.headers).end(Buffer.isBuffer(body) ? body : JSON.stringify(body));
    }
    const listener = (request, response) => serve(request, response).catch((error) => response.writeHead(502).end(error.stack));

    execFileSync(BINARY, ["certs", "init", "localhost"], { cwd: folder, stdio: "ignore" });
    const [cert, key] = ["localhost.pem", "localhost-key.pem"].map((name) => readFileSync(join(folder, "certs", name)));
    servers.push(https.createServer({ cert, key }, listener), http.createServer(listener));
    for (const server of servers) {
      // A client must never meet a connection that is just being closed.
      server.keepAliveTimeout = 0;
      await once(server.listen(0, "127.0.0.1"), "listening");
    }
    front.port = servers[0].address().port;
    front.plainHost = `127.0.0.1:${servers[1].address().port}`;
  },

  /** Lets `change(answer, call)` edit each answer of Proffer. */
  edit(change) {
    front.intercept = async (call, send) => {
      const answer = await send();
      change(answer, call);
      return answer;
    };
  },

  reset() {
    Object.assign(front, { calls: [], intercept: null });
  },

  stop() {
    for (const server of servers) server.close().closeAllConnections();
  },
};
