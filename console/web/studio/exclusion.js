// The emergency exclusion of an offer, with a receipt.

import { DRAFT, Problem, WRITE, call, may, session } from "../lib/api.js";
import { ask, button, facts, h, named, notice, p, show } from "../lib/dom.js";
import { number, person, time } from "../lib/format.js";
import { action, mayPass, output, perform, region } from "../lib/widgets.js";
import { propose } from "./editor.js";

/** The time for which an exclusion is repeated, before the user is told that it has no receipt. */
const PATIENCE_MS = 30_000;
const RETRY_PAUSE_MS = 300;
const WATCH_EVERY_MS = 3_000;

/** The ids of the offers whose exclusion is not confirmed yet. @type {Set<string>} */
const excluding = new Set();
addEventListener("beforeunload", (event) => excluding.size > 0 && event.preventDefault());

/**
 * Excludes an offer, and repeats that until a node confirms it. Only the 200 of this call proves that no node proposes the offer:
 * a read may show the exclusion while a node has not heard of it.
 * @type {(offer: Entity, out: HTMLElement, confirmed: (revision: number) => void) => Promise<Child>}
 */
async function exclude({ id, name }, out, confirmed) {
  const begun = performance.now();
  for (;;) {
    try {
      confirmed((await call("put", "/api/v1/offers/{id}", { id, body: { emergencyExcluded: true } })).revision);
      return receipt(name, performance.now() - begun);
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

/** @type {(name: string, tookMs: number) => HTMLElement} */
const receipt = (name, tookMs) =>
  notice(
    "good",
    h("p", { class: "lead" }, "Receipt: no customer can get this offer any more."),
    facts([
      ["Offer", named(name)],
      ["Excluded by", named(person(session.caller?.name ?? ""))],
      ["Confirmed on", time(Date.now(), "long")],
      ["Time taken", `${number(Math.round(tookMs))} ms`],
    ]),
    p("This holds on every server, including one that is cut off. Answers that were sent earlier are not recalled."),
  );

/**
 * Returns the button that excludes an offer, and the element that shows the exclusion. That element watches the offer, and calls `seen` with each state.
 * @type {(view: View, offer: Entity, seen: (offer: Api["Offer"]) => void) => {button: Child, element: HTMLElement}}
 */
export function exclusion(view, offer, seen) {
  const { id, name } = offer;
  // A lift that waits for a node must not block an exclusion, so each has its own output.
  const [out, liftOut] = [output(), output()];
  /** The revision of the last exclusion that this page has made. */
  let excludedAt = Infinity;
  let reload = async () => {};
  const excludeNow = async () => {
    show(liftOut);
    excluding.add(id);
    const result = await exclude(offer, out, (revision) => (excludedAt = revision)).finally(() => excluding.delete(id));
    // The receipt does not wait for this read.
    reload();
    return result;
  };
  /** @param {number} revision A lift can wait in a paused node. The revision keeps it from undoing an exclusion that was made meanwhile. */
  const lift = async (revision) => {
    if (excluding.has(id)) throw new Error("An exclusion of this offer is still under way. Wait for its result.");
    if (!(await ask("Lift the exclusion", p("Customers will get ", named(name), " again, if it is active.")))) return false;
    show(out);
    excludedAt = Infinity;
    return propose(`Lift the exclusion of ${name}`, [{ kind: "offers", id, revision, set: { emergencyExcluded: false } }], () =>
      dispatchEvent(new Event("hashchange")),
    );
  };
  const load = async (/** @type {() => Promise<void>} */ again) => {
    reload = again;
    const current = await call("get", "/api/v1/offers/{id}", { id, signal: view.signal });
    seen(current);
    if (!current.emergencyExcluded && current.revision > excludedAt) {
      excludedAt = Infinity;
      show(out, notice("bad", p("Somebody has lifted your exclusion since. Its receipt no longer holds.")));
    }
    const liftButton =
      may(DRAFT) && p(button("Lift the exclusion", () => perform(liftOut, () => lift(current.revision)), { "data-revision": current.revision }));
    return current.emergencyExcluded && notice("warn", p("This offer is excluded from all decisions, whatever its status."), liftButton);
  };
  return {
    button:
      may(WRITE) && action("Emergency Exclude", WRITE, out, excludeNow, { class: "danger", title: "Takes the offer out of every decision at once" }),
    element: h("div", {}, out, liftOut, region(view, load, WATCH_EVERY_MS)),
  };
}
