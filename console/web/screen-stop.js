// Stop it: an emergency exclusion, with a receipt.

import { Problem, READ, WRITE, call, session } from "./api.js";
import { agree, card, facts, h, hint, link, named, notice, p, row, show } from "./dom.js";
import { number, time } from "./format.js";
import { offerSearch } from "./screen-offers.js";
import { action, mayPass, offerHeading, output, region, roleHint } from "./widgets.js";

/** The time for which a stop is repeated, before the user is told that it has no receipt. */
const PATIENCE_MS = 30_000;
const RETRY_PAUSE_MS = 300;

/** The ids of the offers whose stop is not confirmed yet. @type {Set<string>} */
const stopping = new Set();
addEventListener("beforeunload", (event) => stopping.size > 0 && event.preventDefault());

/**
 * Excludes an offer, and repeats that until a node confirms it. Only the 200 of this call proves that no node proposes the offer:
 * a read may show the exclusion while a node has not heard of it.
 * @type {(offer: Api["Offer"], out: HTMLElement, confirmed: (revision: number) => void) => Promise<Child>}
 */
async function exclude({ id, name }, out, confirmed) {
  const begun = performance.now();
  for (;;) {
    try {
      const offer = await call("put", "/api/v1/offers/{id}", { id, body: { emergencyExcluded: true } });
      confirmed(offer.revision);
      return receipt({ ...offer, name }, performance.now() - begun);
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      if (!mayPass(error) || performance.now() - begun > PATIENCE_MS) {
        const lead = h("p", { class: "lead" }, "No receipt. ", named(name), " may still be proposed.");
        return notice("bad", lead, p(error.message), mayPass(error) && p("Try again, here or on another node."));
      }
      show(out, notice("warn", p(`Not confirmed yet. Trying again… (${error.message})`)));
      await new Promise((resolve) => setTimeout(resolve, RETRY_PAUSE_MS));
    }
  }
}

/** @type {(offer: Api["Offer"], tookMs: number) => HTMLElement} */
const receipt = (offer, tookMs) =>
  notice(
    "good",
    h("p", { class: "lead" }, "Receipt: no node can offer it any more."),
    facts([
      ["Offer", [named(offer.name), " ", h("code", {}, offer.id)]],
      ["Stopped by", named(session.caller?.name ?? "")],
      ["Confirmed on", time(Date.now(), "long")],
      ["Catalog revision", offer.revision],
      ["It took", `${number(Math.round(tookMs))} ms`],
    ]),
    p(
      "This holds for a node that is paused or cut off too: it decides nothing until it has caught up. Answers that were sent earlier are not recalled.",
    ),
  );

/** @type {(view: View, id: string) => Child} */
function stopCard(view, id) {
  // A lift that waits for a node must not block a stop, so each has its own output.
  const [stopOut, liftOut] = [output(), output()];
  /** The revision of the last stop that this screen has made. */
  let stoppedAt = Infinity;
  const load = async (/** @type {() => Promise<void>} */ reload) => {
    const offer = await call("get", "/api/v1/offers/{id}", { id, signal: view.signal });
    if (!offer.emergencyExcluded && offer.revision > stoppedAt) {
      stoppedAt = Infinity;
      show(stopOut, notice("bad", p("Somebody has lifted your stop since. Its receipt no longer holds.")));
    }
    const stopNow = async () => {
      show(liftOut);
      stopping.add(offer.id);
      const result = await exclude(offer, stopOut, (revision) => (stoppedAt = revision)).finally(() => stopping.delete(offer.id));
      // The receipt does not wait for this read.
      reload();
      return result;
    };
    const lift = async () => {
      if (stopping.has(offer.id)) throw new Error("A stop of this offer is still under way. Wait for its result.");
      if (!(await agree(["Customers will get ", named(offer.name), " again, if it is active."], "Lift the stop"))) return false;
      show(stopOut);
      stoppedAt = Infinity;
      // A lift can wait in a paused node. The condition keeps it from undoing a stop that was made meanwhile.
      const [headers, body] = [{ "If-Match": `"${offer.revision}"` }, { emergencyExcluded: false }];
      await call("put", "/api/v1/offers/{id}", { id: offer.id, query: { wait: "all" }, headers, body }).finally(reload);
      return notice("", p("The stop is lifted."));
    };
    return [
      offerHeading(offer),
      p(
        offer.emergencyExcluded
          ? "It is stopped. Stopping it again is harmless, and gives you a receipt."
          : "This takes the offer out of every decision, on every node. You can undo it.",
      ),
      row(
        action("Stop this offer now", WRITE, stopOut, stopNow, { class: "danger" }),
        offer.emergencyExcluded && action("Lift the stop", WRITE, liftOut, lift),
      ),
      roleHint("Stopping an offer", [WRITE]),
      hint(`Last change: ${time(offer.updatedAt, "medium")}, revision ${offer.revision}.`),
    ];
  };
  return h("section", { class: "card" }, region(view, load, 3_000), stopOut, liftOut, p(link("Choose another offer", "stop")));
}

/** @param {View} view */
async function stopped({ signal }) {
  const { items, total } = await call("get", "/api/v1/offer-search", { query: { excluded: true, limit: 100 }, signal });
  const list = h(
    "ul",
    {},
    items.map((offer) => h("li", {}, link(named(offer.name), "stop", { id: offer.id }))),
  );
  return total > 0 && card("Stopped now", list, total > items.length && hint(`These are ${items.length} of ${number(total)}.`));
}

/** @type {ConsoleScreen} */
export const stop = {
  path: "stop",
  title: "Stop it",
  needs: [READ],
  render(view) {
    const id = view.params.get("id");
    return id ? stopCard(view, id) : [roleHint("Stopping an offer", [WRITE]), region(view, () => stopped(view)), offerSearch(view, "stop")];
  },
};
