// Parts that several screens share: regions that load, buttons that write, and the choice of an offer.

import { Problem, call, hasStatus, isToken, may, session } from "./api.js";
import { findEntity } from "./catalog.js";
import { bullets, card, code, debounced, field, h, hint, link, named, notice, p, select, show, visible } from "./dom.js";
import { capitalized, either, label } from "./format.js";

/** Names the member that a JSON pointer leads to, such as `Schedule › Start date`. @param {string} pointer */
const pointerLabel = (pointer) =>
  pointer
    .replace(/^\/(query|changes\/\d+(\/set)?)/, "")
    .split("/")
    .slice(1)
    .map((name) => (/^\d+$/.test(name) ? Number(name) + 1 : label(name)))
    .join(" › ") || "Change";

/** Returns an error in words. @param {unknown} error */
export function failure(error) {
  if (!(error instanceof Problem)) return notice("bad", p(error instanceof Error ? error.message : String(error)));
  const { detail, errors = [] } = error.document;
  const places = errors.map(({ pointer }) => Number(/^\/changes\/(\d+)/.exec(pointer)?.[1]) + 1);
  const isNumbered = places.some((place) => place > 1);
  const faults = errors.map((fault, index) => [
    isNumbered && places[index] > 0 && `Item ${places[index]} › `,
    /^\/(?!lines\/)/.test(fault.pointer) && `${pointerLabel(fault.pointer)}: `,
    fault.detail,
  ]);
  // The detail of a conflict already describes one fault.
  const isConflict = hasStatus(error, 409);
  return notice(
    "bad",
    (isConflict || !faults.length) && p(capitalized(detail)),
    faults.length > (isConflict ? 1 : 0) && bullets(faults),
    hasStatus(error, 401) && p("Sign in again."),
  );
}

/** Says that an upload has left a draft. @param {{id: string}} changeSet */
export const draftNotice = ({ id }) =>
  notice("warn", p("Nothing is imported yet: a draft awaits approval. ", link("Open the draft", "changes", { id })));

/** Returns the sentence that names the roles which the key lacks for `what`, or null. @type {(what: string, needs: string[][]) => string | null} */
export function missingRoles(what, needs) {
  const missing = needs.filter((roles) => !may(roles)).map((roles) => `the role ${either(roles)}`);
  return missing.length ? `${what} needs ${missing.join(", and ")}. You have: ${session.caller?.roles.join(", ")}.` : null;
}

/** Returns that sentence as a remark. @type {(what: string, needs: string[][]) => Child} */
export function roleHint(what, needs) {
  const sentence = missingRoles(what, needs);
  return sentence && hint(sentence);
}

/** Returns a warning if nodes are missing from an answer. @param {string[]} nodes */
export const missingNodes = (nodes) =>
  nodes.length > 0 && notice("warn", p(`The server ${nodes.join(", ")} does not answer, so its decisions are missing here.`));

/** Replaces the content of `region`, and keeps the user's place in it. @type {(region: HTMLElement, content: Child, isForced?: boolean) => void} */
function update(region, content, isForced) {
  const next = h("div", {}, content);
  const opened = [...region.querySelectorAll("details")];
  next.querySelectorAll("details").forEach((details, index) => (details.open = opened[index]?.open ?? details.open));
  if (!isForced && next.isEqualNode(region.firstChild)) return;
  const scrolled = [...region.querySelectorAll(".scroll")].map((table) => table.scrollLeft);
  const focused = region.contains(document.activeElement) ? document.activeElement : null;
  show(region, next);
  region.querySelectorAll(".scroll").forEach((table, index) => scrolled[index] && table.scrollTo(scrolled[index], 0));
  // A different control in the same place must not inherit the user's next key press.
  const isSame = (/** @type {Element} */ element) => element.isEqualNode(focused) || (element.ariaLabel && element.ariaLabel === focused?.ariaLabel);
  const same = focused && [...region.querySelectorAll("a, button, summary, [tabindex]")].find(isSame);
  if (same instanceof HTMLElement) same.focus({ preventScroll: true });
}

/**
 * Returns a region that shows what `load` gives, or its error. `load` gets a function that loads the region again, for after a write.
 * With `everyMs` it updates itself, one load at a time. That waits while the tab is hidden, or while text in the region is selected.
 * @param {View} view
 * @param {(reload: () => Promise<void>) => Promise<Child>} load
 * @param {number} [everyMs]
 */
export function region({ signal }, load, everyMs) {
  const [content, problem] = [h("div", { "aria-busy": "true" }, hint("Loading…")), output()];
  let loads = 0;
  /** @type {(isForced?: boolean) => Promise<void>} */
  const refresh = async (isForced = true) => {
    const own = ++loads;
    const [loaded, error] = await load(refresh).then(
      (child) => [child, null],
      (reason) => [null, [failure(reason), mayPass(reason) && retry()]],
    );
    if (signal.aborted || own !== loads) return;
    // After an error the last good content stays, below the error.
    if (!error || content.ariaBusy) update(content, loaded, isForced);
    update(problem, error);
    content.ariaBusy = null;
  };
  const retry = () => p(h("button", { type: "button", onclick: () => refresh() }, "Try again"));
  const hasSelection = () => !getSelection()?.isCollapsed && getSelection()?.containsNode(content, true);
  (async () => {
    await refresh();
    while (everyMs && !signal.aborted) {
      await new Promise((resolve) => setTimeout(resolve, everyMs));
      if (!signal.aborted && session.isLive && !document.hidden && !hasSelection()) await refresh(false);
    }
  })();
  return h("div", {}, problem, content);
}

/** Returns true if the same call may succeed later. @param {unknown} error */
export const mayPass = (error) => error instanceof Problem && (error.document.retryable || error.document.outcome === "unknown");

/** Returns the place where the results of writes appear. Screen readers announce them. */
export const output = () => h("div", { role: "status" });

/**
 * Runs an action, and shows its result in `out`. While one runs, others with the same `out` are ignored.
 * An action that the user cancels returns false, and `out` stays as it was.
 * @param {HTMLElement} out
 * @param {() => Promise<Child>} write
 * @param {boolean} [isRead] Nobody needs the result of a read after leaving its screen.
 */
export async function perform(out, write, isRead) {
  if (out.dataset.working) return;
  out.dataset.working = "true";
  const [before, caller] = [[...out.childNodes], session.caller];
  show(out, h("p", { class: "soft working" }, "Working…"));
  const doubt = "The outcome is unknown: it may have happened. Look before you repeat it.";
  const isInDoubt = (/** @type {unknown} */ error) => !isRead && error instanceof Problem && error.document.outcome === "unknown";
  const result = await write().catch((error) => [failure(error), isInDoubt(error) && hint(doubt)]);
  delete out.dataset.working;
  if (out.isConnected) show(out, result || before).scrollIntoView({ block: "nearest" });
  else if (result && !isRead && session.caller === caller) showLate(result);
}

/** The message for the next page that is shown. @type {Child} */
let flashed = null;

/** Sets a message that the next page shows once. @param {Child} message */
export const flash = (message) => void (flashed = message);

/** Returns that message, and forgets it. */
export function takeFlash() {
  const message = flashed;
  flashed = null;
  return message;
}

/** Shows the result of a write whose screen the user has left. @param {Child} result */
function showLate(result) {
  const late = card("From the screen that you left", result, h("button", { onclick: () => late.remove() }, "Dismiss"));
  document.querySelector("#late")?.append(late);
}

/**
 * Returns a button that writes. It is disabled for a key without one of `roles`.
 * @type {(text: string, roles: string[], out: HTMLElement, write: () => Promise<Child>, attributes?: object) => HTMLElement}
 */
export const action = (text, roles, out, write, attributes) =>
  h("button", { type: "button", disabled: !may(roles), onclick: () => perform(out, write), ...attributes }, text);

/**
 * Returns a field that suggests the names of offers.
 * @type {(view: View, title: string, value?: string | null, placeholder?: string) => HTMLElement}
 */
export function offerField(view, title, value, placeholder = "A part of its name") {
  const { signal } = view;
  const list = h("datalist", { id: "offer-names" });
  const suggest = async () => {
    const found = await call("get", "/api/v1/offer-search", { query: { text: input.value, limit: 20 }, signal }).catch(() => null);
    if (found)
      show(
        list,
        found.items.map((offer) => h("option", { value: offer.name })),
      );
  };
  const later = debounced(suggest, 200);
  const input = h("input", {
    name: "offer",
    value,
    list: list.id,
    autocomplete: "off",
    placeholder,
    oninput: later,
    onfocus: later,
  });
  // A link names an offer by its id.
  if (value)
    findEntity(view, "offers", value).then(
      (offer) => offer && input.value === value && (input.value = offer.name),
      () => {},
    );
  const element = field(title, input);
  element.append(list);
  return element;
}

/**
 * Returns a choice of the channel, if there is one. Its default is the first: without a channel, a flow that needs creatives proposes nothing.
 * @param {Api["Channel"][]} channels
 * @param {string} [value]
 */
export function channelField(channels, value) {
  const options = channels.map(({ name }) => /** @type {[string, string]} */ ([name, name]));
  return (options.length > 0 || Boolean(value)) && field("Channel", select("channel", [...options, ["", "None"]], value));
}

/** @type {(offer: {offerId: string, offerName: string}) => HTMLElement} */
export const offerLink = ({ offerId, offerName }) => link(named(offerName), "offers", { id: offerId });

/** Quotes a word for a POSIX shell. @param {string} word */
const quote = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/** Returns a call as a command. The key stays out of it. @param {import("./api.js").SentCall} call */
export function curl({ method, url, body, headers = {} }) {
  return [
    `curl -sS ${method === "get" ? "" : `-X ${method.toUpperCase()} `}${quote(location.origin + url)}`,
    `-H "${isToken(session.key) ? "Authorization: Bearer" : "X-API-Key:"} $PROFFER_KEY"`,
    ...Object.entries(headers).map(([name, value]) => `-H ${quote(`${name}: ${value}`)}`),
    ...(body === undefined ? [] : ["-H 'Content-Type: application/json'", `-d ${quote(JSON.stringify(body))}`]),
  ].join(" \\\n  ");
}

/** Returns code with a button that copies it. @type {(what: string, text: string) => Child} */
export function snippet(what, text) {
  const [block, said] = [code(text), h("span", { role: "status", class: "soft" })];
  const copy = async () => {
    getSelection()?.selectAllChildren(block);
    // Only pages from https or from this machine have a clipboard.
    const isCopied = await navigator.clipboard?.writeText(visible(text)).then(
      () => true,
      () => false,
    );
    show(said, isCopied ? " Copied." : " Selected. Press Ctrl+C.");
  };
  return [block, p(h("button", { type: "button", onclick: copy }, `Copy ${what}`), said)];
}
