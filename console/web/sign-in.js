// Signing in: with an API key, or by the OpenID Connect authorization code flow with PKCE (RFC 7636, docs/adr/0066).

import { DEV_KEY, hasStatus, isToken, session, signIn, storedKey } from "./lib/api.js";
import { button, field, form, h, hint, openDialog, p, row, show, submit } from "./lib/dom.js";
import { failure, output } from "./lib/widgets.js";

const STORED_FLOW = "proffer-sign-in";
/** Starts the `state` of a flow that runs in a second window. That window only passes the provider's answer on. */
const POPUP = "popup.";
const REDIRECT_URI = `${location.origin}/console`;

/** @typedef {{state: string, nonce: string, verifier: string, fragment: string}} Flow */

/** @type {{issuer: string, tokenUrl: string | null, clientId: string, scope: string, token: "id_token" | "access_token"} | null} */
const provider = await fetch("/console/sign-in.json").then((answer) => answer.json());
const answers = new BroadcastChannel(STORED_FLOW);

/** It stays in memory, so a reload ends its use. @type {string | undefined} */
let refreshToken;
/** True after a sign-out, so that the provider lets another user in. */
let asksForLogin = false;

/** @param {ArrayBuffer | Uint8Array<ArrayBuffer>} bytes */
const base64Url = (bytes) =>
  btoa(String.fromCharCode(...new Uint8Array(bytes)))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");
const randomText = () => base64Url(crypto.getRandomValues(new Uint8Array(32)));

/** Calls the provider, and returns its JSON. @type {(url: string, request?: RequestInit) => Promise<Json>} */
async function callProvider(url, request) {
  const answer = await fetch(url, { ...request, signal: AbortSignal.timeout(10_000) }).catch(() => {
    throw new Error(
      `The browser cannot call ${url}. The provider must allow the origin ${location.origin}. A token endpoint on another host needs --oidc-token-url.`,
    );
  });
  const json = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Error(`The identity provider refused the sign-in: ${json.error_description ?? json.error ?? answer.status}`);
  return json;
}

async function discover() {
  const metadata = await callProvider(`${provider?.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`);
  if (metadata.issuer !== provider?.issuer)
    throw new Error(`The identity provider calls itself ${metadata.issuer}, which differs from --jwt-issuer.`);
  return metadata;
}

/** Returns a new flow, and the provider's URL that starts it. @type {(statePrefix: string) => Promise<[Flow, string]>} */
async function beginFlow(statePrefix) {
  if (!isSecureContext) throw new Error("Single sign-on needs the Studio to be served over HTTPS.");
  const flow = { state: statePrefix + randomText(), nonce: randomText(), verifier: randomText(), fragment: location.hash };
  const url = new URL((await discover()).authorization_endpoint);
  const query = {
    response_type: "code",
    client_id: provider?.clientId,
    redirect_uri: REDIRECT_URI,
    scope: provider?.scope,
    state: flow.state,
    nonce: flow.nonce,
    code_challenge: base64Url(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(flow.verifier))),
    code_challenge_method: "S256",
    prompt: asksForLogin && "login",
  };
  for (const [name, value] of Object.entries(query)) if (value) url.searchParams.set(name, value);
  return [flow, url.href];
}

/** Gets tokens for a grant, and signs in with them. @type {(grant: Record<string, string>, nonce?: string) => Promise<void>} */
async function redeem(grant, nonce) {
  if (!provider) throw new Error("This node has no identity provider.");
  const body = new URLSearchParams({ ...grant, client_id: provider.clientId });
  const tokens = await callProvider(provider.tokenUrl ?? (await discover()).token_endpoint, { method: "POST", body });
  const claims = () => JSON.parse(atob(tokens.id_token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
  if (nonce && (!tokens.id_token || claims().nonce !== nonce)) throw new Error("The identity provider's ID token belongs to another sign-in.");
  if (!isToken(tokens[provider.token] ?? ""))
    throw new Error("The provider's access token is no JWT. Set --jwt-audience to the client's id, to use the ID token.");
  await signIn(tokens[provider.token], true);
  refreshToken = tokens.refresh_token ?? grant.refresh_token;
}

/** Completes a flow with the provider's answer. @type {(flow: Flow | null, answer: URLSearchParams) => Promise<void>} */
async function finishFlow(flow, answer) {
  if (!flow || answer.get("state") !== flow.state) throw new Error("This sign-in was not started in this tab. Sign in again.");
  // RFC 9207
  if (answer.has("iss") && answer.get("iss") !== provider?.issuer) throw new Error("Another identity provider has answered.");
  if (answer.has("error")) throw new Error(`The identity provider refused the sign-in: ${answer.get("error_description") ?? answer.get("error")}`);
  await redeem(
    { grant_type: "authorization_code", code: answer.get("code") ?? "", redirect_uri: REDIRECT_URI, code_verifier: flow.verifier },
    flow.nonce,
  );
}

/** Leaves for the provider's page. The promise stays pending unless that fails. */
async function signInByRedirect() {
  const [flow, url] = await beginFlow("");
  sessionStorage.setItem(STORED_FLOW, JSON.stringify(flow));
  location.assign(url);
  await new Promise(() => {});
}

/** Signs in through a second window, so that this page keeps its forms. */
async function signInByPopup() {
  // Browsers allow a new window only directly after a click.
  const popup = open("", "_blank", "popup,width=520,height=680");
  if (!popup) throw new Error("The browser has blocked the sign-in window. Allow it, and try again.");
  popup.opener = null;
  const [flow, url] = await beginFlow(POPUP).catch((error) => (popup.close(), Promise.reject(error)));
  popup.location.href = url;
  const query = await new Promise(
    (resolve) => (answers.onmessage = ({ data }) => new URLSearchParams(data).get("state") === flow.state && resolve(data)),
  );
  await finishFlow(flow, new URLSearchParams(query));
}

/** Signs in with the provider's answer in the URL, or with a key that this tab has kept. Does nothing if there is neither. */
export async function resumeSession() {
  const [query, flow] = [location.search, JSON.parse(sessionStorage.getItem(STORED_FLOW) ?? "null")];
  const answer = new URLSearchParams(query);
  if (!answer.has("state")) {
    const key = storedKey() ?? (location.hash === "#/demo" ? DEV_KEY : null);
    return key ? signIn(key, true) : undefined;
  }
  sessionStorage.removeItem(STORED_FLOW);
  history.replaceState(null, "", REDIRECT_URI + (flow?.fragment ?? ""));
  if (!answer.get("state")?.startsWith(POPUP)) return finishFlow(flow, answer);
  answers.postMessage(query);
  close();
}

/** Forgets the provider's tokens, at a sign-out. */
export function forgetProvider() {
  [refreshToken, asksForLogin] = [undefined, true];
}

/** @param {unknown} error */
const refusal = (error) =>
  failure(
    hasStatus(error, 401) && /X-API-Key/.test(String(error))
      ? new Error("The node does not accept this key. It may be mistyped, revoked or expired.")
      : error,
  );

/**
 * Returns the ways to sign in.
 * @param {() => void} done
 * @param {unknown} [error] The reason why the last attempt failed.
 */
export function signInForm(done, error) {
  const out = show(output(), error != null && refusal(error));
  const attempt = (/** @type {Promise<unknown>} */ signingIn) => signingIn.then(done, (reason) => show(out, refusal(reason)));
  const isRenewal = Boolean(session.caller);
  return [
    provider && p(button("Sign in with single sign-on", () => attempt(isRenewal ? signInByPopup() : signInByRedirect()), { class: "primary" })),
    form(
      (values) => attempt(signIn(values.key.trim(), "keep" in values)),
      row(
        field("API key", h("input", { name: "key", type: "password", required: true, autocomplete: "off" })),
        provider ? h("button", {}, "Sign in") : submit("Sign in"),
      ),
      p(h("label", {}, h("input", { type: "checkbox", name: "keep" }), " Keep the key until I close this tab")),
    ),
    out,
    !provider &&
      !isRenewal && [
        hint("An administrator creates your key under API keys."),
        p(button("Use the key of a demo or of --dev", () => attempt(signIn(DEV_KEY, true)))),
      ],
  ];
}

/** @returns {Promise<boolean>} */
async function renew() {
  const refreshed = refreshToken && redeem({ grant_type: "refresh_token", refresh_token: refreshToken });
  if (
    refreshed &&
    (await refreshed.then(
      () => true,
      () => false,
    ))
  )
    return true;
  const expired = session.key;
  await new Promise((closed) => {
    const dialog = openDialog("Sign in again", () => closed(null), [
      p("Your session has ended. What you have typed stays on the page."),
      signInForm(() => dialog.close()),
      p(button("Not now", () => dialog.close())),
    ]);
  });
  // Auto-refresh would open the dialog again and again.
  if (session.key === expired) session.isLive = false;
  return session.key !== expired;
}

/** The renewal that is under way. Calls share it, because a provider may accept each refresh token only once. @type {Promise<boolean> | null} */
let renewal = null;
session.renew = () => (renewal ??= renew().finally(() => (renewal = null)));
