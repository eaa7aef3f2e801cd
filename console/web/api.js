// Calls the node that served the page, with the key of the session.

import { queryString } from "./dom.js";

const TIMEOUT_MS = 10_000;
const STORED_KEY = "proffer-key";

/** The key of `--dev` and of the demos. Everybody knows it. */
export const DEV_KEY = "proffer-dev-key";

// A key needs one role of a list. The node checks them too: these only let a screen say what is missing.
export const READ = ["viewer", "editor", "admin", "drafter", "approver"];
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
};

/** A call that failed. */
export class Problem extends Error {
  /** @param {Pick<Api["Problem"], "status" | "detail" | "outcome" | "retryable" | "errors">} document Its status is 0 if no answer came. */
  constructor(document) {
    super(document.detail);
    this.document = document;
  }
}

/** Returns true if the key has one of these roles. @param {string[]} roles */
export const may = (roles) => roles.some((role) => session.caller?.roles.includes(role));

/** Returns true if the session's key is a token of an identity provider. */
export const hasToken = () => session.key.split(".").length === 3;

/**
 * Sends a request, and returns the text of a successful answer.
 * @param {string} method
 * @param {string} path
 * @param {CallOptions} options
 * @throws {Problem}
 */
export async function send(method, path, { id = "", query = {}, body, headers, signal, timeoutMs = TIMEOUT_MS }) {
  if (id === "." || id === "..") throw new Error(`A browser cannot ask for the id "${id}".`);
  const url = path.replace(/{\w+}/, () => encodeURIComponent(id)) + queryString(query);
  session.calls.set(`${method} ${path}`, { method, url, body, headers });
  const timeout = AbortSignal.timeout(timeoutMs);
  let response, text;
  try {
    response = await fetch(url, {
      method: method.toUpperCase(),
      headers: {
        ...(hasToken() ? { Authorization: `Bearer ${session.key}` } : { "X-API-Key": session.key }),
        ...(body !== undefined && { "Content-Type": "application/json" }),
        ...headers,
      },
      body: JSON.stringify(body),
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

/** Returns true if `error` is an answer with this status. @type {(error: unknown, status: number) => boolean} */
export const hasStatus = (error, status) => error instanceof Problem && error.document.status === status;

/** Returns the key that this tab was asked to keep. */
export const storedKey = () => sessionStorage.getItem(STORED_KEY);

/**
 * Checks a key and starts a session with it.
 * @param {string} key
 * @param {boolean} isKept Keeps the key until the tab is closed, so that it survives a reload.
 */
export async function signIn(key, isKept) {
  if (!/^[!-~]+$/.test(key)) throw new Error("A key has no spaces, and only letters, digits and punctuation. Copy it again.");
  session.key = key;
  session.caller = await call("get", "/api/v1/whoami");
  if (isKept) sessionStorage.setItem(STORED_KEY, key);
}

export function signOut() {
  Object.assign(session, { key: "", caller: null });
  session.calls.clear();
  sessionStorage.removeItem(STORED_KEY);
}
