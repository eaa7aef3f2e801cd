// Starts a node with one channel, one offer with a code, and one customer.
import { after } from "node:test";

import { api, startNode } from "../../harness/nodes.mjs";

/** Starts a node that stops after the last test. Returns its MCP endpoint, and an API key that may use every tool. */
export async function start() {
  const { url, kill } = await startNode();
  after(kill);
  await api(url, "/api/v1/channels", { name: "web" });
  const offer = await api(url, "/api/v1/offers", { name: "Card", status: "active" });
  await api(url, "/api/v1/code-pools", { name: "Spring", offerId: offer.id, kind: "shared", code: "SPRING", terms: { percent: 20 } });
  await api(url, "/api/v1/profiles/ann", { attributes: { age: 30 } }, "PUT");
  const { key } = await api(url, "/api/v1/api-keys", { name: "agent", roles: ["drafter", "customer-reader", "channel"] });
  return { endpoint: `${url}/mcp`, key };
}
