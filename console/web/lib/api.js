// Calls the node that served the page, with the key of the session.

import { queryString } from "./dom.js";

const TIMEOUT_MS = 10_000;
/** The timeout of calls that read many customers. */
export const SLOW_TIMEOUT_MS = 120_000;
const ATTEMPTS_MAX = 4;
const RETRY_PAUSE_MS = 500;
const STORED_KEY = "proffer-key";

/** The key of `--dev` and of the demos. Everybody knows it. */
export const DEV_KEY = "proffer-dev-key";

// A key needs one role of a list. The node checks them too: these only let a screen say what is missing.
export const READ = ["viewer", "editor", "admin", "drafter", "approver"];
export const DRAFT = ["drafter", "editor", "admin"];
export const APPROVE = ["approver", "admin"];
export const ADMIN = ["admin"];
export const LOAD = ["channel", "editor", "admin"];
export const ALL_CUSTOMERS = ["customer-reader", "admin"];
export const WRITE = ["editor", "admin"];
export const CHANNEL = ["channel", "admin"];
export const CUSTOMERS = ["customer-reader", "channel", "admin"];
export const MONITOR = ["monitor", "operator"];
export const OPERATE = ["operator"];

/** @typedef {{method: string, url: string, body?: unknown, headers?: Record<string, string>}} SentCall */

export const session = {
  key: "",
  /** @type {Api["Caller"] | null} */
  caller: null,
  /** False pauses the screens that update themselves. */
  isLive: true,
  /** The last call of each route on the current screen. @type {Map<string, SentCall>} */
  calls: new Map(),
  /** Gets a new key for the same user after a 401. Resolves to false if that fails. */
  renew: async () => false,
};

/** A call that failed. */
export class Problem extends Error {
  /** @param {Pick<Api["Problem"], "status" | "detail" | "outcome" | "retryable" | "errors" | "lines">} document Its status is 0 if no answer came. */
  constructor(document) {
    super(document.detail);
    this.document = document;
  }
}

/** Returns true if the key has one of these roles. @param {string[]} roles */
export const may = (roles) => roles.some((role) => session.caller?.roles.includes(role));

/** Returns true for a token of an identity provider, and false for an API key. @param {string} key */
export const isToken = (key) => key.split(".").length === 3;

/**
 * Sends a request, and returns the text of a successful answer. It tries again if the node was busy, or after the session was renewed.
 * @param {string} method
 * @param {string} path
 * @param {CallOptions} options
 * @throws {Problem}
 */
export async function send(method, path, options) {
  for (let attempt = 1; ; attempt++) {
    const key = session.key;
    try {
      return await sendOnce(method, path, options, key);
    } catch (error) {
      // A call that was not applied can be repeated, also if it writes.
      if (!(error instanceof Problem) || error.document.outcome !== "notApplied" || attempt === ATTEMPTS_MAX) throw error;
      if (error.document.retryable) await new Promise((resolve) => setTimeout(resolve, RETRY_PAUSE_MS * (1 + Math.random())));
      else if (!hasStatus(error, 401) || !session.caller || (session.key === key && !(await session.renew()))) throw error;
    }
  }
}

/** @type {(method: string, path: string, options: CallOptions, key: string) => Promise<string>} */
async function sendOnce(method, path, { id = "", query = {}, body, lines, form, headers, signal, timeoutMs = TIMEOUT_MS }, key) {
  if (id === "." || id === "..") throw new Error(`A browser cannot ask for the id "${id}".`);
  const url = path.replace(/{\w+}/, () => encodeURIComponent(id)) + queryString(query);
  if (lines === undefined && !form) session.calls.set(`${method} ${path}`, { method, url, body, headers });
  const timeout = AbortSignal.timeout(timeoutMs);
  let response, text;
  try {
    response = await fetch(url, {
      method: method.toUpperCase(),
      headers: {
        ...(isToken(key) ? { Authorization: `Bearer ${key}` } : { "X-API-Key": key }),
        ...(lines !== undefined && { "Content-Type": "application/x-ndjson" }),
        ...(body !== undefined && { "Content-Type": "application/json" }),
        ...headers,
      },
      body: form ?? lines ?? JSON.stringify(body),
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    text = await response.text();
  } catch {
    throw new Problem({ status: 0, detail: "The node did not answer.", outcome: "unknown", retryable: true });
  }
  if (response.ok) return text;
  if (response.headers.get("Content-Type")?.startsWith("application/problem+json")) throw new Problem(JSON.parse(text));
  const detail = `Something in front of the node answered ${response.status}.`;
  throw new Problem({ status: response.status, detail, outcome: "unknown", retryable: response.status >= 500 });
}

/**
 * Calls a route of the API, and returns its JSON.
 * @template {keyof Paths} Path
 * @template {keyof Paths[Path] & string} Method
 * @param {Method} method
 * @param {Path} path
 * @param {CallOptions} options
 * @returns {Promise<Answer<Path, Method>>}
 * @throws {Problem}
 */
export const call = async (method, path, options = {}) => JSON.parse(await send(method, path, options));

/**
 * Calls a route that streams its progress, and returns the report at the stream's end.
 * @type {(path: "/api/v1/what-if" | "/api/v1/forecast", body: object, signal: AbortSignal) => Promise<Json>}
 */
export async function streamedReport(path, body, signal) {
  const text = await send("post", path, { body, signal, timeoutMs: SLOW_TIMEOUT_MS });
  const lines = text
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  const report = lines.find(({ type }) => type === "report");
  if (!report) throw new Error(lines.findLast(({ problem }) => problem)?.problem.detail ?? "The calculation broke off.");
  return report;
}

/** Turns a 404 into null: `call(…).catch(orNull)`. @param {unknown} error */
export const orNull = (error) => (hasStatus(error, 404) ? null : Promise.reject(error));

/** Returns true if `error` is an answer with this status. @type {(error: unknown, status: number) => boolean} */
export const hasStatus = (error, status) => error instanceof Problem && error.document.status === status;

/** Returns the key that this tab was asked to keep. */
export const storedKey = () => sessionStorage.getItem(STORED_KEY);

/**
 * Checks a key, and starts or continues the session with it. A session continues only as the same user.
 * @param {string} key
 * @param {boolean} isKept Keeps the key until the tab is closed, so that it survives a reload.
 */
export async function signIn(key, isKept) {
  if (!/^[!-~]+$/.test(key)) throw new Error("A key has no spaces, and only letters, digits and punctuation. Copy it again.");
  /** @type {Api["Caller"]} */
  const caller = JSON.parse(await sendOnce("get", "/api/v1/whoami", {}, key));
  if (session.caller && (!isCaller(caller.name) || session.caller.tenant !== caller.tenant)) throw new Error("This is another user. Sign out first.");
  Object.assign(session, { key, caller });
  if (isKept) sessionStorage.setItem(STORED_KEY, key);
}

/** Returns true if a name is that of the signed-in user. A token's holder is identified by the part from `jwt:` on. @param {string} name */
export function isCaller(name) {
  const subject = (/** @type {string} */ text) => text.slice(Math.max(0, text.lastIndexOf("jwt:")));
  return subject(name) === subject(session.caller?.name ?? "");
}

export function signOut() {
  Object.assign(session, { key: "", caller: null });
  session.calls.clear();
  sessionStorage.removeItem(STORED_KEY);
}
