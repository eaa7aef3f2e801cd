// Reads and edits what alloy and Proffer send each other.

import assert from "node:assert/strict";

import { eventually } from "./cluster.js";
import { front } from "./front.js";

export const [DISPLAY, INTERACT, DISMISS] = ["Display", "Interact", "Dismiss"].map((kind) => `decisioning.proposition${kind}`);
export const TWO_OFFERS = [
  { name: "Bike", priority: 80 },
  { name: "Book", priority: 40 },
];
/** Options of a shop whose offers alloy shows by itself. */
export const RENDERED = { slot: { selector: "#hero" } };
/** Options of a visitor whose edge is on another site than the page. Cookies then travel in the body. */
export const OTHER_SITE = { config: { edgeDomain: "edge.proffer.example" } };

export const signedIn = (id) => ({ identityMap: { CRMID: [{ id, primary: true }] } });
export const cookieName = (shop, name) => `kndctr_${shop.orgId.replace("@", "_")}_${name}`;
export const contents = (propositions) => propositions.flatMap(({ items }) => items.map(({ data }) => data.content));
/** Returns a scope of Offer Decisioning. */
export const encodeScope = (members) => btoa(JSON.stringify({ activityId: "hero", placementId: "xcore:offer-placement:1", ...members }));

export const xdmOf = (call) => call.body.events?.[0].xdm;
export const decisioningOf = (call) => xdmOf(call)?._experience?.decisioning;
export const payloads = ({ body }, type) => (body.handle ?? []).filter((handle) => handle.type === type).flatMap(({ payload }) => payload);

/** Waits until Proffer has answered a call with this event type, and returns the call. */
export const answered = (eventType) =>
  eventually(() => front.calls.find((call) => call.answer && xdmOf(call)?.eventType === eventType) ?? assert.fail(`no ${eventType} came`));

/** Takes the entries for which `isUnwanted(entry, type)` holds out of the handles of every answer. */
export function withhold(isUnwanted) {
  front.edit(({ body }) => {
    for (const handle of body.handle ?? []) handle.payload = handle.payload.filter((entry) => !isUnwanted(entry, handle.type));
  });
}

/** Returns an answer with this status that the page may read. */
export function refusal(call, status, headers) {
  const cors = { "access-control-allow-origin": call.headers.origin, "access-control-allow-credentials": "true" };
  return { status, headers: { ...cors, ...headers }, body: { title: "Refused" } };
}

/** Lets Proffer decide, and replaces its first `count` answers with a 503 that asks for a retry at once. */
export function loseAnswers(count) {
  front.intercept = async (call, send) => {
    const answer = await send();
    return count-- > 0 ? { status: 503, headers: { ...answer.headers, "retry-after": "0" } } : answer;
  };
}
