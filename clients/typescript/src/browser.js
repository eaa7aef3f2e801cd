// Proffer for web pages, under Apache-2.0. See docs/guide/call-it-from-your-web-page.md.

/** @typedef {{ offerId: string, contentType: string, content: any, fallback: boolean, token: string }} Offer */
/** @typedef {"impression" | "click" | "dismiss"} Outcome */
/** @typedef {{ slots: Record<string, Offer[]>, error?: Error }} Answer */

/**
 * @typedef {object} Options
 * @property {string} site The site's `siteKey`.
 * @property {string} [url] A node's address. Default: the node that served this file.
 * @property {string} [customer] A customer token from your server.
 * @property {string} [visitor] Your own id of the visitor. It is not stored.
 * @property {boolean} [storage] With `false`, the visitor's id lasts only as long as the page.
 * @property {number} [timeout] Milliseconds for a decision with all its tries. Default: 3,000.
 * @property {(offer: Offer, slot: string) => Node | null | undefined} [render] Return `undefined` for the default, or `null` to show nothing.
 * @property {(offer: Offer, outcome: Outcome) => void} [onOutcome] Hears each outcome that the client reports.
 */

const VIEW_MS = 1000;
const SAMPLE_MS = 100;
const OUTCOME_TIMEOUT_MS = 30_000;
const RETRY_PAUSES_MS = [100, 500];
/** Names no site, so that a visitor keeps the id, and with it any opt-outs, when the pages get another `siteKey`. */
const STORAGE_KEY = "proffer:visitor";

/** @type {WeakMap<Element, { own: Node[], stops: (() => void)[] }>} The slots that show offers, with the page's own content. */
const filled = new WeakMap();

let tabChangedAt = 0;
const noteTabChange = () => (tabChangedAt = performance.now());

// `randomUUID` is missing on pages without TLS.
const randomId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

/**
 * Keeps a fault of `action` away from the page.
 * @template T
 * @param {() => T} action
 */
function attempt(action) {
  try {
    return action();
  } catch (error) {
    console.warn("proffer:", error);
  }
}

/**
 * Sends the same bytes again after a network fault or a 5xx. A body of plain text needs no preflight.
 * @param {string} url
 * @param {object} message
 * @param {number} timeout
 * @param {boolean} [keepalive] Lets the call outlive the page.
 */
async function post(url, message, timeout, keepalive) {
  const [body, signal] = [JSON.stringify(message), AbortSignal.timeout(timeout)];
  for (const pauses = [...RETRY_PAUSES_MS]; ;) {
    let status = 0;
    try {
      const response = await fetch(url, { method: "POST", body, signal, keepalive, credentials: "omit" });
      const text = await response.text();
      const degraded = response.headers.get("Proffer-Degraded");
      if (degraded) console.warn(`proffer: the answer is degraded: ${degraded}; see Proffer-Degraded in the docs`);
      if (response.ok) return text;
      status = response.status;
      throw new Error(`${status} from ${url}: ${text}`);
    } catch (error) {
      if (signal.aborted || (status && status < 500)) throw error;
      if (!pauses.length) {
        // Browsers do not tell a script whether the network or CORS failed.
        if (error instanceof TypeError) error.message += ` (${url}); check the node's address and the site's allowedOrigins`;
        throw error;
      }
    }
    await new Promise((resume) => {
      setTimeout(resume, pauses.shift());
      signal.onabort = resume;
    });
  }
}

/**
 * Renders HTML as HTML, images as images, and other strings as text.
 * Of an object it shows `imageUrl`, `title` and `text`, as a link to `url`.
 * @param {Offer} offer
 */
function renderContent({ contentType, content }) {
  if (typeof content === "string" && /json/i.test(contentType)) content = JSON.parse(content);
  if (!content) return null;
  if (typeof content === "string" && /^image/i.test(contentType)) content = { imageUrl: content };
  if (typeof content === "string") {
    if (!/html/i.test(contentType)) return new Text(content);
    return Object.assign(document.createElement("template"), { innerHTML: content }).content;
  }
  const { imageUrl, title, text, url = content.clickUrl } = content;
  const card = document.createElement("a");
  /** @type {(tag: string, members: object) => void} */
  const add = (tag, members) => card.append(Object.assign(document.createElement(tag), members));
  if (imageUrl) add("img", { src: imageUrl, alt: content.alt ?? "" });
  if (title) add("strong", { textContent: title });
  if (text) add("p", { textContent: text });
  if (url) card.href = url;
  if (!/^https?:$/.test(card.protocol)) card.removeAttribute("href");
  if (!card.firstChild) console.warn("proffer: the creative needs a title, text or imageUrl to be shown", content);
  return card.firstChild && card;
}

/**
 * Calls `seen` once half of the element was visible for a second without a break. Returns a function that stops waiting.
 * @param {Element} element
 * @param {() => void} seen
 */
function whenSeen(element, seen) {
  let since = Infinity;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  const stop = () => {
    clearTimeout(timer);
    observer.disconnect();
  };
  const observer = new IntersectionObserver((entries) => {
    const { isIntersecting, intersectionRect: part, boundingClientRect: whole, time } = entries[entries.length - 1];
    // Content that is larger than the window counts as if it had the window's size.
    const area = Math.min(whole.width, innerWidth) * Math.min(whole.height, innerHeight);
    const isPainted = !document.hidden && element.checkVisibility?.({ opacityProperty: true, visibilityProperty: true }) !== false;
    since = isPainted && area > 0 && part.width * part.height >= area / 2 ? Math.min(since, time) : Infinity;
    clearTimeout(timer);
    if (time - Math.max(since, tabChangedAt) >= VIEW_MS) {
      stop();
      seen();
    } else if (isIntersecting) {
      // No threshold fits all sizes. Observing anew gives a new measurement.
      timer = setTimeout(() => (stop(), observer.observe(element)), SAMPLE_MS);
    }
  });
  document.addEventListener("visibilitychange", noteTabChange);
  observer.observe(element);
  return stop;
}

/**
 * Returns the client of one site.
 * @param {Options} options
 */
export function connect(options) {
  const url = options.url ?? /^(http.*)\/web\/v1\//.exec(import.meta.url)?.[1];
  if (url === undefined || !options.site) throw new TypeError("proffer: connect() needs the options site and url");
  const base = `${url.replace(/\/$/, "")}/web/v1/${options.site}`;
  const storage = options.storage === false || options.visitor ? undefined : attempt(() => localStorage);
  /** @type {Map<string, string>} The newest request for each slot. */
  const newest = new Map();
  /** @type {Set<string>} */
  const reported = new Set();
  let customer = options.customer;
  // The client draws the id itself, so that parallel first calls are of one visitor.
  let visitor = options.visitor || attempt(() => storage?.getItem(STORAGE_KEY)) || newVisitor();

  function newVisitor() {
    const id = randomId();
    attempt(() => storage?.setItem(STORAGE_KEY, id));
    return id;
  }

  /**
   * Reports an outcome of an offer, once.
   * @param {Offer} offer
   * @param {Outcome} outcome
   */
  function report(offer, outcome) {
    const { token } = offer;
    if (reported.has(outcome + token)) return;
    reported.add(outcome + token);
    post(`${base}/events`, { events: [{ token, outcome }] }, OUTCOME_TIMEOUT_MS, true).catch(() => reported.delete(outcome + token));
    attempt(() => options.onOutcome?.(offer, outcome));
  }

  /**
   * Reports the impression and the clicks of an element that shows an offer. Returns a function that stops this.
   * @param {Element} element
   * @param {Offer} offer
   */
  function watch(element, offer) {
    const listening = new AbortController();
    /** @param {Event} event */
    const onClick = (event) => {
      const control = /** @type {Element} */ (event.target).closest("a[href], button, [data-proffer-dismiss]");
      const isMenu = /** @type {MouseEvent} */ (event).button > 1;
      if (control && !isMenu) report(offer, control.hasAttribute("data-proffer-dismiss") ? "dismiss" : "click");
    };
    for (const type of ["click", "auxclick"]) element.addEventListener(type, onClick, { capture: true, signal: listening.signal });
    listening.signal.onabort = whenSeen(element, () => report(offer, "impression"));
    return () => listening.abort();
  }

  /**
   * Shows the offers in a slot's element. Without offers, the page's own content stays or comes back.
   * @param {Element} element
   * @param {string} slot
   * @param {Offer[]} offers
   */
  function fill(element, slot, offers) {
    const before = filled.get(element);
    before?.stops.forEach((stop) => stop());
    const own = before?.own ?? [...element.childNodes];
    const [boxes, stops] = /** @type {[Node[], (() => void)[]]} */ ([[], []]);
    for (const offer of offers) {
      const node = attempt(() => {
        const rendered = options.render?.(offer, slot);
        return rendered === undefined ? renderContent(offer) : rendered;
      });
      if (!node) continue;
      const box = document.createElement("div");
      box.dataset.profferOffer = offer.offerId;
      box.append(node);
      boxes.push(box);
      stops.push(watch(box, offer));
    }
    if (boxes.length) {
      filled.set(element, { own, stops });
      element.replaceChildren(...boxes);
    } else if (filled.delete(element)) {
      element.replaceChildren(...own);
    }
  }

  /**
   * Asks for offers, and shows them in the elements whose `data-proffer` names the slot. A fault is the answer's `error`.
   * @param {(string | { name: string, limit?: number })[]} slots
   * @param {{ context?: object }} [request]
   * @returns {Promise<Answer>}
   */
  async function decide(slots, { context } = {}) {
    const [requestId, asker] = [randomId(), visitor];
    const names = slots.map((slot) => (typeof slot === "string" ? slot : slot.name));
    for (const name of names) newest.set(name, requestId);
    /** @type {Answer} */
    const answer = { slots: {} };
    try {
      const message = { slots, visitor, customer, context, requestId };
      const decided = JSON.parse(await post(`${base}/decide`, message, options.timeout ?? 3000)).slots;
      for (const name of names) {
        if (!decided[name]) console.warn(`proffer: the site has no slot "${name}"; add it to the site`);
        answer.slots[name] = visitor === asker ? [...(decided[name] ?? [])] : [];
      }
    } catch (error) {
      console.warn("proffer:", error);
      answer.error = /** @type {Error} */ (error);
      for (const name of names) answer.slots[name] = [];
    }
    if (document.readyState === "loading") await new Promise((parsed) => document.addEventListener("DOMContentLoaded", parsed));
    const elements = document.querySelectorAll("[data-proffer]");
    // A page without such elements and without `render` shows the offers itself.
    const missing = new Set(elements.length || options.render ? names : []);
    for (const element of elements) {
      const name = element.getAttribute("data-proffer") ?? "";
      missing.delete(name);
      if (newest.get(name) === requestId) attempt(() => fill(element, name, answer.slots[name]));
    }
    for (const name of missing) console.warn(`proffer: no element has data-proffer="${name}"; add one to show the slot`);
    return answer;
  }

  return {
    decide,
    watch,
    report,
    /** The id of the anonymous visitor. */
    get visitor() {
      return visitor;
    },
    /** @param {string} token The customer token for the next decisions. */
    signIn(token) {
      customer = token;
    },
    /** Signs out: forgets customer and visitor, and takes their offers off the page. Answers that are under way arrive empty. */
    reset() {
      customer = undefined;
      visitor = newVisitor();
      newest.clear();
      for (const element of document.querySelectorAll("[data-proffer]")) fill(element, "", []);
    },
  };
}
