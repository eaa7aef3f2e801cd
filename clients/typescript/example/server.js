// The part of a checkout that belongs on the shop's server. The demo has no server, so it runs in the page, with the demo's public key.
// Never send an API key to a real page. Your server keeps a key with the role `channel`, and takes customer and prices from its own session.

const DEMO_KEY = "proffer-dev-key";
const ATTEMPTS = 3;
const RETRY_PAUSE_MS = 500;

/** @typedef {"check" | "hold" | "redeem" | "release" | "refund"} Step */
/** @typedef {{ customerId: string, cartId: string, subtotal: number }} Cart */
/** @typedef {{ valid: boolean, terms?: { percent?: number, amount?: number }, reason?: string, message?: string }} Verdict */

/**
 * Makes one call about a code, and returns Proffer's verdict with the cart's total. Proffer gives the terms, and the shop computes the price.
 * @type {(step: Step, code: string, cart: Cart) => Promise<Verdict & { total: number }>}
 */
export async function useCode(step, code, cart) {
  const verdict = await post(step, { ...cart, code, orderId: `order-${cart.cartId}` });
  const { percent, amount } = verdict.terms ?? {};
  const discount = amount ?? Math.round(cart.subtotal * (percent ?? 0)) / 100;
  return { ...verdict, total: Math.max(0, cart.subtotal - discount) };
}

/** Every step is safe to repeat, and a 503 asks for that. @type {(step: Step, body: object) => Promise<Verdict>} */
async function post(step, body) {
  const headers = { "X-API-Key": DEMO_KEY, "Content-Type": "application/json" };
  for (let attempt = 1; ; attempt++) {
    const response = await fetch(`/api/v1/redemptions/${step}`, { method: "POST", headers, body: JSON.stringify(body) });
    if (response.ok) return response.json();
    if (response.status !== 503 || attempt === ATTEMPTS) throw new Error(await response.text());
    await new Promise((resume) => setTimeout(resume, RETRY_PAUSE_MS));
  }
}
