// Watches the node that served the page. When it stops answering, a banner links to the same view on the other nodes.

import { MONITOR, READ, call, may, session } from "./api.js";
import { h, notice, p, show } from "./dom.js";

const PROBE_EVERY_MS = 2_000;
const PROBE_TIMEOUT_MS = 3_000;
const LEARN_EVERY_MS = 30_000;

/** The consoles of the other nodes, by node. @type {Map<string, string>} */
const others = new Map();
let learnedAt = -Infinity;

/** Learns the addresses of the other consoles, while there is a node to ask. */
export async function learnConsoles() {
  if (!may([...READ, ...MONITOR])) return;
  learnedAt = performance.now();
  const answer = await call("get", "/api/v1/consoles").catch(() => null);
  session.calls.delete("get /api/v1/consoles");
  if (!answer) return;
  // A node that is cut off from this one is missing in the answer, and may be the one that survives.
  for (const { node, url } of answer.items) if (node !== answer.node && /^https?:\/\//.test(url)) others.set(node, url);
}

/** Probes the node for as long as the page is open. @param {HTMLElement} banner */
export async function watchNode(banner) {
  let isDown = false;
  const draw = () => {
    const links = [...others].map(([node, url]) => h("li", {}, h("a", { href: url + location.hash }, `Open this view on ${node}`), ` (${url})`));
    const advice = links.length
      ? [h("ul", {}, links), p("You will have to sign in there.")]
      : p("No other node is known to serve the Studio. This page keeps trying.");
    show(banner, isDown && notice("bad", h("p", { class: "lead" }, "This node does not answer. What you see may be out of date."), advice));
  };
  // A form may change the URL while the user types.
  for (const change of ["hashchange", "input"]) addEventListener(change, () => isDown && draw());
  for (;;) {
    // A proxy answers for a dead node with a 5xx.
    const fails = await fetch("/livez", { signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) }).then(
      (answer) => answer.status >= 500,
      () => true,
    );
    if (fails !== isDown) {
      isDown = fails;
      draw();
    }
    if (!isDown && performance.now() - learnedAt > LEARN_EVERY_MS) await learnConsoles();
    await new Promise((resolve) => setTimeout(resolve, PROBE_EVERY_MS));
  }
}
