// The panel beside the shop. It counts what this browser reported, only to show it: the node alone enforces the caps.

import { copyOf, find } from "./dom.js";

/** @typedef {import("/web/v1/proffer.js").Offer} Offer */

const VOUCHER = "A free coffee";
/** The caps of node/src/demo/shop.json. */
const CAPS = [
  { title: "Cold brew, buy one get one", limit: 2, isGlobal: false },
  { title: "Afternoon tea, buy one get one", limit: 2, isGlobal: false },
  { title: "€2 off pastries", limit: 2, isGlobal: false },
  { title: VOUCHER, limit: 3, isGlobal: true },
];
const CALLS_SHOWN = 6;
const STORAGE_KEY = "demo-shop:seen";

/** @type {{ visitor: string, offerIds: Record<string, string>, seen: { title: string, visitor: string }[] }} */
let tally = JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "null") ?? { visitor: "", offerIds: {}, seen: [] };

/** @param {string} title @param {boolean} isGlobal */
const timesSeen = (title, isGlobal) => tally.seen.filter((seen) => seen.title === title && (isGlobal || seen.visitor === tally.visitor)).length;

/** @param {import("/web/v1/proffer.js").Answer} answer @param {string} visitor */
export function showDecision({ slots, error }, visitor) {
  const offers = [...slots.hero, ...slots.side];
  // A demo that was started again has other offer ids, and has counted nothing.
  if (offers.some(({ offerId, content }) => (tally.offerIds[content.title] ?? offerId) !== offerId)) tally = { visitor, offerIds: {}, seen: [] };
  for (const { offerId, content } of offers) tally.offerIds[content.title] = offerId;
  tally.visitor = visitor;

  const question = new URLSearchParams({ customer: `visitor:demo-shop:${visitor}`, activity: "hero" });
  find("#why").setAttribute("href", `/console#/customers?${question}`);
  find("#note").textContent = error ? "Proffer did not answer. The page shows its own content." : explain(slots.hero[0], slots.side[0]);
  logCall("decide", error ? "no answer" : offers.map(({ content }) => content.title).join(" · "));
  showCaps();
}

/** @param {Offer} offer @param {string} outcome */
export function showOutcome({ content, fallback }, outcome) {
  if (outcome === "impression" && !fallback) tally.seen.push({ title: content.title, visitor: tally.visitor });
  logCall(outcome, content.title);
  showCaps();
}

/** @param {Offer | undefined} hero @param {Offer | undefined} side */
function explain(hero, side) {
  if (!hero || !side) return "Proffer left a slot empty. That slot shows the page's own content.";
  if (hero.fallback) return "This visitor has seen or reserved both drinks up to their caps, so the fallback offer steps in. Try a new visitor.";
  if (side.content.title === VOUCHER)
    return "There are three free coffees, one per visitor. This visitor gets one. Go to the next page, or try a new visitor.";
  if (timesSeen(VOUCHER, true) >= 3 && timesSeen(VOUCHER, false) === 0)
    return "The three free coffees are gone, for everybody. This visitor gets the next best offer.";
  if (timesSeen(VOUCHER, false) === 0)
    return "No free coffee this time. Proffer never gives out one too many, so near the end it may miss one. If one is left, the next page has it.";
  if (side.fallback) return "The small slot has no offer left for this visitor, so it shows the fallback offer. Go on to the next page.";
  return "Each slot shows its best offer that is within its caps. Go to the next page until the caps are reached.";
}

function showCaps() {
  localStorage.setItem(STORAGE_KEY, JSON.stringify(tally));
  const rows = CAPS.map(({ title, limit, isGlobal }) => {
    const seen = timesSeen(title, isGlobal);
    const row = copyOf("#cap", { th: title, td: isGlobal ? `${limit} in all` : `${limit} per visitor`, ".seen": `${seen} of ${limit}` });
    row.classList.toggle("reached", seen >= limit);
    return row;
  });
  find("#caps").replaceChildren(...rows);
}

/** @param {string} kind @param {string} text */
export function logCall(kind, text) {
  const calls = find("#calls");
  calls.prepend(copyOf("#call", { code: kind, span: text }));
  calls.children[CALLS_SHOWN]?.remove();
}
