// Builds elements. Strings only ever become text nodes or the values of attributes.

/**
 * Writes control characters as `\uXXXX`. A customer's id could otherwise reverse the sentence around it, or edit a command that is pasted into a shell.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, "0")}`);

/**
 * Adds attributes and children. A function is a listener. False, null and undefined leave an attribute out.
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, unknown>} attributes
 * @param {Child} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name.slice("on".length), /** @type {EventListener} */ (value));
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : String(value));
  }
  return show(element, children);
}

/**
 * Replaces the children of an element.
 * @template {Element} E
 * @param {E} element
 * @param {...Child} children
 */
export function show(element, ...children) {
  /** @type {(child: Child) => (Node | string)[]} */
  const nodes = (child) => {
    if (Array.isArray(child)) return child.flatMap(nodes);
    if (child == null || typeof child === "boolean") return [];
    return [child instanceof Node ? child : visible(String(child))];
  };
  element.replaceChildren(...nodes(children));
  return element;
}

/**
 * Returns an HTML element: `h("a", { href: "#/" }, "Home")`.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, unknown>} attributes
 * @param {...Child} children
 */
export const h = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes: Record<string, unknown>, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Returns a query with its `?`, without the members that are empty. @param {Query} query */
export function queryString(query) {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== "");
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

/** Returns the fragment of a view. @type {(path: string, query?: Query) => string} */
export const href = (path, query = {}) => `#/${path}${queryString(query)}`;

/** Shows a view, also if it is the current one. @type {(path: string, query?: Query) => void} */
export function go(path, query) {
  history.pushState(null, "", href(path, query));
  dispatchEvent(new Event("hashchange"));
}

/** @type {(text: Child, path: string, query?: Query) => HTMLElement} */
export const link = (text, path, query) => h("a", { href: href(path, query) }, text);

/** Returns a link that looks like a button. @type {(text: string, path: string, query?: Query, kind?: string) => HTMLElement} */
export const linkButton = (text, path, query, kind = "") => h("a", { href: href(path, query), class: `button ${kind}` }, text);

/** Returns a button that does not submit its form. @type {(text: Child, onclick: () => unknown, attributes?: object) => HTMLButtonElement} */
export const button = (text, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, text);

/** Returns a small button that removes an item. @type {(what: string, onclick: () => unknown) => HTMLButtonElement} */
export const removeButton = (what, onclick) => button("×", onclick, { class: "remove", "aria-label": `Remove ${what}`, title: `Remove ${what}` });

/**
 * Returns links between the variants of a page.
 * @type {(label: string, entries: [text: Child, href: string, isCurrent: boolean][]) => HTMLElement}
 */
export const tabs = (label, entries) =>
  h(
    "nav",
    { class: "tabs", "aria-label": label },
    entries.map(([text, target, isCurrent]) => h("a", { href: target, "aria-current": isCurrent && "true" }, text)),
  );

/** @type {(items: Child[]) => HTMLElement} */
export const bullets = (items) =>
  h(
    "ul",
    {},
    items.map((item) => h("li", {}, item)),
  );

/** Says that a list has no items, and what to do next. @type {(title: string, ...children: Child[]) => HTMLElement} */
export const empty = (title, ...children) => h("div", { class: "empty" }, h("p", { class: "lead" }, title), children);

/** Returns a name from outside. Its writing direction cannot reach the text around it. @param {string} text */
export const named = (text) => h("bdi", {}, text);

/** @type {(...children: Child[]) => HTMLElement} */
export const p = (...children) => h("p", {}, children);

/** Returns a remark in small print. @type {(...children: Child[]) => HTMLElement} */
export const hint = (...children) => h("p", { class: "soft" }, children);

/** @type {(title: Child, ...children: Child[]) => HTMLElement} */
export const card = (title, ...children) => h("section", { class: "card" }, h("h2", {}, title), children);

/** @type {(...children: Child[]) => HTMLElement} */
export const row = (...children) => h("div", { class: "row" }, children);

/** @typedef {"good" | "info" | "warn" | "bad" | ""} Tone */

/** @type {(tone: Tone, ...children: Child[]) => HTMLElement} */
export const notice = (tone, ...children) => h("div", { class: `notice ${tone}` }, children);

/** @type {(tone: Tone, text: string) => HTMLElement} */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/** @type {(summary: Child, ...children: Child[]) => HTMLDetailsElement} */
export const details = (summary, ...children) => h("details", {}, h("summary", {}, summary), children);

/** @type {(...children: Child[]) => HTMLElement} */
export const code = (...children) => h("pre", { tabindex: 0 }, children);

/** Returns a list of names and values. @param {[Child, Child][]} pairs */
export const facts = (pairs) =>
  h(
    "dl",
    {},
    pairs.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );

/** Returns a row of large numbers. @param {[string, Child][]} pairs */
export const figures = (pairs) =>
  h(
    "dl",
    { class: "figures" },
    pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

/**
 * Returns a table. A heading that starts with `#` marks a column of numbers. On a phone, each row becomes a list of its cells.
 * @param {string} caption The table's name for screen readers.
 * @param {string[]} headings
 * @param {Child[][]} rows
 */
export function table(caption, headings, rows) {
  const [kinds, titles] = [headings.map((heading) => heading.startsWith("#") && "number"), headings.map((heading) => heading.replace(/^#/, ""))];
  const head = titles.map((title, column) => h("th", { scope: "col", class: kinds[column] }, title));
  const cell = (/** @type {Child} */ content, /** @type {number} */ column) =>
    h("td", { class: kinds[column], "data-label": titles[column] }, content);
  const body = rows.map((cells) => h("tr", {}, cells.map(cell)));
  const whole = h("table", {}, h("caption", { class: "unseen" }, caption), h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
  return h("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": caption }, whole);
}

let idCount = 0;

/** Returns an id that no other element has. */
export const freshId = () => `element-${++idCount}`;

/**
 * Returns a control with its label. `content` is the control, or holds it.
 * @type {(label: string, content: HTMLElement, help?: Child) => HTMLElement}
 */
export function field(label, content, help) {
  const control = content.matches(CONTROLS) ? content : (content.querySelector(CONTROLS) ?? content);
  control.id ||= freshId();
  if (help) control.setAttribute("aria-describedby", `${control.id}-help`);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), content, help && h("small", { id: `${control.id}-help` }, help));
}

/** The selector of the elements that take input. */
export const CONTROLS = "input, select, textarea";

/**
 * Returns a list to choose from. A `value` that is not among the options is added, so that a link never silently asks something else.
 * @param {string} name
 * @param {Options} options
 * @param {string | null} [value]
 */
export function select(name, options, value) {
  const all = value && !options.some(([known]) => known === value) ? [...options, [value, value]] : options;
  return h(
    "select",
    { name },
    all.map(([own, text]) => h("option", { value: own, selected: own === value }, text)),
  );
}

/** Returns the values of a form by name. @param {HTMLFormElement} form */
export const valuesOf = (form) => Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));

/** @type {(submit: (values: Record<string, string>) => void, ...children: Child[]) => HTMLFormElement} */
export function form(submit, ...children) {
  const element = h("form", {}, children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    submit(valuesOf(element));
  });
  return element;
}

/** Returns the button that submits a form. @param {string} text */
export const submit = (text) => h("button", { class: "primary" }, text);

/**
 * Asks before a change. Resolves to the values of the dialog's fields if the user agrees, and otherwise to null.
 * @type {(verb: string, ...content: Child[]) => Promise<Record<string, string> | null>}
 */
export const ask = (verb, ...content) =>
  new Promise((resolve) => {
    /** @type {Record<string, string> | null} */
    let answer = null;
    const agree = (/** @type {Record<string, string>} */ values) => {
      answer = values;
      dialog.close();
    };
    const cancel = button("Cancel", () => dialog.close());
    const dialog = openDialog(verb, () => resolve(answer), form(agree, content, row(submit(verb), cancel)));
    if (!dialog.querySelector(CONTROLS)) cancel.focus();
  });

/** Opens a modal dialog, which is removed when it closes. @type {(title: string, closed: () => void, content: Child) => HTMLDialogElement} */
export function openDialog(title, closed, content) {
  const onclose = () => {
    dialog.remove();
    closed();
  };
  const dialog = h("dialog", { "aria-label": title, onclose }, h("h2", {}, title), content);
  document.querySelector("main")?.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Returns a function that calls `run` once its own calls have paused for `ms`. @type {(run: () => unknown, ms: number) => () => void} */
export function debounced(run, ms) {
  let timer = 0;
  return () => {
    clearTimeout(timer);
    timer = setTimeout(run, ms);
  };
}
