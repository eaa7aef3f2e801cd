// Signs in to the Studio at a real OpenID Connect provider, in Chromium.

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { after, before, test } from "node:test";

import Provider from "oidc-provider";

import { api, startBrowser, startNode } from "../demo.js";
import { click, closePages, fill, inspect, newPage, sees } from "../page.js";

const [CLIENT, API] = ["proffer-console", "https://proffer.example"];
const GROUPS = { maria: ["marketing", "staff"], ben: ["leads"], eve: ["admin", "staff"] };

let browser;
before(async () => (browser = await startBrowser()));
after(() => browser?.close());

/** Starts a provider and a node that trusts it. The node takes ID tokens if `audience` is the client, and otherwise access tokens. */
async function start(context, audience, { hasRefreshTokens = false } = {}) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const issuer = `http://localhost:${server.address().port}`;
  const { privateKey, publicKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const folder = await mkdtemp(`${tmpdir()}/proffer-`);
  await writeFile(`${folder}/jwks.json`, JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "one" }] }));
  const node = await startNode(
    ...["--jwks", `${folder}/jwks.json`, "--jwt-issuer", issuer, "--jwt-audience", audience, "--jwt-tenant", "default", "--jwt-name-claim", "email"],
    ...["--jwt-roles-claim", "groups", "--jwt-role", "marketing=editor,marketing=customer-reader,leads=approver"],
    ...["--oidc-client-id", CLIENT, "--oidc-scope", "openid email"],
  );
  const claimsOf = (sub) => ({ sub, email: `${sub}@example.com`, groups: GROUPS[sub] });
  const provider = new Provider(issuer, {
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: "one" }] },
    clients: [
      {
        client_id: CLIENT,
        token_endpoint_auth_method: "none",
        redirect_uris: [`${node.url}/console`],
        grant_types: ["authorization_code", "refresh_token"],
      },
    ],
    claims: { openid: ["sub"], email: ["email", "groups"] },
    // By default, the claims of a scope are only at the userinfo endpoint, which a node never calls.
    conformIdTokenClaims: false,
    findAccount: (_, accountId) => ({ accountId, claims: () => claimsOf(accountId) }),
    issueRefreshToken: () => hasRefreshTokens,
    extraTokenClaims: (_, { accountId }) => claimsOf(accountId),
    features: {
      resourceIndicators: {
        enabled: audience === API,
        defaultResource: () => API,
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "email", audience: API, accessTokenFormat: "jwt" }),
      },
    },
  });
  const grants = [];
  provider.on("grant.success", ({ oidc }) => grants.push(oidc.params.grant_type + (oidc.params.code_verifier ? " with PKCE" : "")));
  server.on("request", provider.callback());
  context.after(async () => {
    await closePages(browser).finally(() => Promise.all([node.kill(), server.close().closeAllConnections(), rm(folder, { recursive: true })]));
  });
  await api(node.url, "/api/v1/import", { offers: [{ id: "tea", name: "Tea", status: "active" }] });

  /** Opens a view, and signs in at the provider's pages. */
  const open = async (view, user) => {
    // The provider's sample pages ask for a font.
    const page = await newPage(browser, [node.url, issuer, "https://fonts.googleapis.com"]);
    await page.context().route("https://fonts.googleapis.com/**", (route) => route.abort());
    await page.goto(`${node.url}/console#/${view}`);
    await click(page, "button", "Sign in with single sign-on");
    await page.getByPlaceholder("Enter any login").fill(user);
    await page.getByPlaceholder("and password").fill("any");
    await click(page, "button", "Sign-in");
    await click(page, "button", "Continue");
    return page;
  };
  return { node, open, grants };
}

/** Makes the node answer 401 to the token that the page has now, as it does once that token has expired. */
async function expireToken(page) {
  const token = await page.evaluate(() => sessionStorage.getItem("proffer-key"));
  // Tokens of the same second would be equal.
  await page.waitForTimeout(1_100);
  await page.route("**/api/v1/**", (route) => {
    const headers = route.request().headers();
    return route.continue({ headers: headers.authorization === `Bearer ${token}` ? { ...headers, authorization: `Bearer ${token}A` } : headers });
  });
}

for (const [name, audience] of [
  ["an ID token", CLIENT],
  ["an access token", API],
]) {
  test(`with ${name}, groups become roles, and two people draft and approve a change`, async (context) => {
    const { node, open, grants } = await start(context, audience);
    await api(node.url, "/api/v1/settings", { requireApproval: true }, "PUT");
    const maria = await open("offers?id=tea", "maria");
    await fill(maria, "Priority", "70");
    assert.deepEqual([maria.url(), grants], [`${node.url}/console#/offers?id=tea`, ["authorization_code with PKCE"]]);
    await click(maria, "button", "Review changes");
    await click(maria, "button", "Ask for approval");
    await sees(maria, "Somebody else must approve it.");

    const ben = await open("changes", "ben");
    await ben.getByRole("link", { name: "Edit Tea" }).first().click();
    await sees(ben, "maria@example.com");
    await click(ben, "button", "Approve");
    await sees(ben, "An editor can now publish it.");
    await maria.reload();
    await click(maria, "button", "Publish now");
    await sees(maria, "Published on");
    const { approved } = (await api(node.url, "/api/v1/change-sets")).items.find(({ name }) => name === "Edit Tea");
    assert.deepEqual([approved.by, (await api(node.url, "/api/v1/offers/tea")).priority], ["ben@example.com, jwt:ben", 70]);
  });
}

test("a group that is not mapped grants nothing, even if it is called admin", async (context) => {
  const page = await (await start(context, CLIENT)).open("", "eve");
  await sees(page, "no group or app role");
  await inspect(page, "single-sign-on");
});

test("an answer that this tab has not asked for is refused", async (context) => {
  const { node, grants } = await start(context, CLIENT);
  const page = await newPage(browser, [node.url]);
  await page.goto(`${node.url}/console?code=other&state=other`);
  await sees(page, "was not started in this tab");
  assert.deepEqual([page.url(), grants], [`${node.url}/console`, []]);
});

for (const hasRefreshTokens of [true, false]) {
  test(`an expired token is renewed ${hasRefreshTokens ? "by one refresh" : "in a second window"}, and the form keeps its input`, async (context) => {
    const { node, open, grants } = await start(context, CLIENT, { hasRefreshTokens });
    const page = await open("offers?id=tea", "maria");
    await fill(page, "Priority", "70");
    await expireToken(page);
    await click(page, "button", "Review changes");
    if (!hasRefreshTokens) await click(page.getByRole("dialog"), "button", "Sign in with single sign-on");
    await click(page, "button", "Publish now");
    await sees(page, "Published on");
    assert.equal((await api(node.url, "/api/v1/offers/tea")).priority, 70);
    assert.deepEqual(grants.slice(1), [hasRefreshTokens ? "refresh_token" : "authorization_code with PKCE"]);
  });
}
