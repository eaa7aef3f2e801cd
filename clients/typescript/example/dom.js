/** Returns an element that the page is known to have. @param {string} selector @param {ParentNode} within */
export const find = (selector, within = document) => /** @type {HTMLElement} */ (within.querySelector(selector));

/** Returns a copy of a template's element, with texts by selector. @param {string} template @param {Record<string, string>} texts */
export function copyOf(template, texts) {
  const copy = find("*", document.importNode(/** @type {HTMLTemplateElement} */ (find(template)).content, true));
  for (const [selector, text] of Object.entries(texts)) find(selector, copy).textContent = text;
  return copy;
}
