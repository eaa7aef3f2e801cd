// The shop of a guide. Each test gets it in a tenant of its own.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { api, eventually, nextNode } from "./cluster.js";

export const readPage = (path) => readFileSync(new URL(`../../../../docs/${path}`, import.meta.url), "utf8");
const GUIDES = { alloy: readPage("guide/switch-from-adobe-web-sdk.md"), kevel: readPage("guide/switch-from-kevel.md") };
export const ORIGIN = "https://www.shop.example";

let shops = 0;

/** Names a time zone in which it is about noon, so that no test of a daily cap meets midnight. */
function zoneAtNoon() {
  const behind = new Date().getUTCHours() - 12;
  return `Etc/GMT${behind < 0 ? "" : "+"}${behind}`;
}

/**
 * Imports the catalog of the guide for `kind`, "alloy" or "kevel".
 * `site` and `slot` change the site and its slot. `offers` replace "Free delivery"; each may bring its `content` and `contentType`.
 */
export async function openShop(kind, { site, slot, offers } = {}) {
  const guide = GUIDES[kind];
  const catalog = JSON.parse(/\$B\/import -d '([^']*)'/.exec(guide)[1]);
  const [guideSite] = catalog.sites;
  const [guideKey, siteKey] = [guideSite.siteKey, String(1000 + ++shops)];
  Object.assign(guideSite.slots[0], slot);
  Object.assign(guideSite, { siteKey }, site);
  if (offers) {
    catalog.collections[0].offerIds = offers.map(({ name }) => name);
    const [, fallback] = catalog.offers;
    const [model, fallbackCreative] = catalog.creatives;
    [catalog.offers, catalog.creatives] = [[fallback], [fallbackCreative]];
    for (const { name, content = `<b>${name}</b>`, contentType = "text/html", ...rest } of offers) {
      catalog.offers.push({ name, status: "active", ...rest });
      catalog.creatives.push({ ...model, name, offerId: name, content, contentType });
    }
  }

  const tenant = `shop-${siteKey}`;
  await api("/cluster/tenants?wait=all", { tenant });
  const { key } = await api(`/cluster/tenants/${tenant}/api-keys`, { name: "tests", roles: ["admin"] });
  const call = (path, body, method) => api(`/api/v1${path}`, body, { key, method });
  await call("/import", catalog);
  // This write comes last, so every node has the import when it returns.
  await call("/settings?wait=all", { timeZone: zoneAtNoon() }, "PUT");
  const offerNames = new Map((await call("/offers")).items.map(({ id, name }) => [id, name]));
  const exported = (customer) => call(`/profiles/${encodeURIComponent(customer)}/export`);

  const shop = {
    call,
    siteKey,
    orgId: guideSite.orgId,
    exported,
    profile: (customer) => call(`/profiles/${encodeURIComponent(customer)}`),
    visitorProfile: (id) => `visitor:${siteKey}:${id}`,
    token: async (customerId, more) => (await call("/sites/Shop/customer-tokens", { customerId, ...more })).token,
    channelKey: async () => (await call("/api-keys", { name: "server", roles: ["channel"] })).key,

    /** Returns the block of code below a heading of the guide, with this shop's site key. */
    snippet(heading, language = "js") {
      const section = guide.split("\n## ").find((section) => section.startsWith(`${heading}\n`));
      return section.split(`\`\`\`${language}\n`)[1].split("```")[0].replaceAll(guideKey, siteKey);
    },

    /** Counts what Proffer has recorded of a customer, such as `{"impression Free delivery": 2}`. */
    async counts(customer) {
      const { exposures = [], outcomes = [] } = (await exported(customer)) ?? {};
      const counts = {};
      for (const { outcome = "impression", offerId, times, repeat } of [...exposures, ...outcomes]) {
        const name = `${outcome} ${offerNames.get(offerId)}`;
        if (!repeat) counts[name] = (counts[name] ?? 0) + times;
      }
      return counts;
    },
    expectCounts: (customer, counts) => eventually(async () => assert.deepEqual(await shop.counts(customer), counts)),

    async budget(offer) {
      const { reserved, spent } = await call(`/offers/${offer}/budget?consistency=linearizable`);
      return { reserved, spent };
    },
    leaderOf: async (customer) => {
      const answer = await fetch(`${nextNode().url}/api/v1/profiles/${encodeURIComponent(customer)}`, { headers: { "X-API-Key": key } });
      return answer.headers.get("proffer-leader") ?? assert.fail(`no leader is named: ${await answer.text()}`);
    },
  };
  return shop;
}
