// Previews a creative in a document that can run no script (docs/adr/0066).

import { h } from "../lib/dom.js";

const HEIGHT_MAX = 420;

/** Shows a placeholder's fallback text, if it has one. No customer's data ever enters a preview. @param {unknown} text */
const withFallbacks = (text) => String(text).replace(/{{[^{}|]*\|([^{}|]*)}}/g, "$1");

/** Draws content as the browser client of `clients/typescript` does. @type {(target: HTMLElement, creative: Json) => void} */
function draw(target, { contentType = "text", content }) {
  if (typeof content === "string" && /html/i.test(contentType)) return void (target.innerHTML = withFallbacks(content));
  const card = typeof content === "string" ? (/^image/i.test(contentType) ? { imageUrl: content } : { text: content }) : (content ?? {});
  /** @type {(tag: string, properties: object) => Element} */
  const element = (tag, properties) => Object.assign(Document.prototype.createElement.call(target.ownerDocument, tag), properties);
  const parts = [
    card.imageUrl && element("img", { src: withFallbacks(card.imageUrl), alt: card.alt ?? "The picture did not load." }),
    card.title && element("strong", { textContent: withFallbacks(card.title) }),
    card.text && element("p", { textContent: withFallbacks(card.text) }),
  ];
  target.className = "card";
  target.replaceChildren(...parts.filter(Boolean));
}

/** Returns the frame of a preview, and a function that shows another creative in it. @param {Json} creative */
export function preview(creative) {
  // Without `inert`, a link in the content could lead the frame to a page with another policy.
  const element = h("iframe", {
    class: "preview",
    title: "Preview",
    sandbox: "allow-same-origin",
    inert: true,
    height: 48,
    src: "/console/preview.html",
  });
  /** It is looked up only once, because elements with a `name` can shadow the members of their document. @type {HTMLElement | null | undefined} */
  let target;
  const update = (/** @type {Json} */ next) => {
    creative = next;
    target?.removeAttribute("class");
    if (target) draw(target, creative);
  };
  element.addEventListener("load", () => {
    target = element.contentDocument?.getElementById("content");
    if (target)
      new ResizeObserver(() => requestAnimationFrame(() => (element.height = String(Math.min(HEIGHT_MAX, (target?.offsetHeight ?? 0) + 2))))).observe(
        target,
      );
    update(creative);
  });
  return { element, update };
}
