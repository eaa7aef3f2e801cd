// The checkout of one product, with a promotion code.

import { copyOf, find } from "./dom.js";
import { logCall } from "./panel.js";
import { useCode } from "./server.js";

/** @typedef {import("./server.js").Step} Step */

/** The message after each step that succeeds, and the steps that can follow it. @type {Record<Step, [string, Step[]]>} */
const AFTER = {
  check: ["The code is valid.", ["check", "hold"]],
  hold: ["Your discount is held for two minutes.", ["redeem", "release"]],
  redeem: ["Thank you for your order.", ["refund"]],
  release: ["The payment is canceled, and the discount is free for others.", ["check", "hold"]],
  refund: ["Your order is refunded, and the code can be used again.", []],
};

/** Opens the checkout with a new cart. @type {(product: string, price: string, customerId: string) => void} */
export function openCheckout(product, price, customerId) {
  const dialog = /** @type {HTMLDialogElement} */ (copyOf("#checkout", { h2: product, ".subtotal": `€${price}`, ".total": `€${price}` }));
  const input = /** @type {HTMLInputElement} */ (find("input", dialog));
  const buttons = [...find(".steps", dialog).querySelectorAll("button")];
  const cart = { customerId, cartId: crypto.getRandomValues(new Uint32Array(2)).join("-"), subtotal: Number(price) };

  /** @type {(message: string, steps: Step[], total?: number) => void} */
  const show = (message, steps, total = cart.subtotal) => {
    find("output", dialog).textContent = message;
    find(".discount", dialog).textContent = `€${(cart.subtotal - total).toFixed(2)}`;
    find(".total", dialog).textContent = `€${total.toFixed(2)}`;
    input.readOnly = !steps.includes("check");
    for (const button of buttons) button.hidden = !steps.includes(/** @type {Step} */ (button.value));
    if (!dialog.contains(document.activeElement) || document.activeElement?.hasAttribute("hidden")) input.focus();
  };

  /** @param {Step} step */
  const run = async (step) => {
    if (dialog.ariaBusy) return;
    dialog.ariaBusy = "true";
    const code = input.value;
    const verdict = await useCode(step, code, cart).catch(() => null);
    dialog.ariaBusy = null;
    logCall(step, verdict ? `${code}: ${verdict.reason ?? "valid"}` : "no answer");
    if (!verdict) return void (find("output", dialog).textContent = "Proffer did not answer. Try again.");
    input.value = code;
    if (verdict.valid) show(...AFTER[step], step === "release" ? cart.subtotal : verdict.total);
    else show(verdict.message ?? "", ["check", "hold"]);
  };

  find("form", dialog).onsubmit = (event) => {
    event.preventDefault();
    const button = /** @type {HTMLButtonElement} */ (event.submitter);
    if (!button.hidden) run(/** @type {Step} */ (button.value));
  };
  find(".close", dialog).onclick = () => dialog.close();
  // An abandoned hold expires by itself.
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  show("", ["check", "hold"]);
}
