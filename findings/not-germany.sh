#!/usr/bin/env bash
# "Country is not Germany" selects different people in five targeting tools.
#
# Expected: a rule this short means the same everywhere, and "is not DE" is the same as "is none of [DE]".
# Happens:  with no country, GrowthBook, Unleash and flagd show the offer. Optimizely and Adobe hide it. With "", all five show it.
#           For ["DE","FR"], GrowthBook shows it with $ne and hides it with $nin. flagd answers with an error.
#           Only Adobe takes "de" for "DE". Unleash's NOT_IN doesn't, even with caseInsensitive.
#           The tools also split on "orders is 0": only flagd counts a missing value as 0.
# Source:   our own run of the versions pinned below, on Node.js 20. The output is in seen.txt, below. The code is on GitHub:
#           growthbook/growthbook, Unleash/unleash-node-sdk, open-feature/js-sdk-contrib, optimizely/javascript-sdk,
#           adobe/aepsdk-rulesengine-typescript.
# Matters:  move an exclusion to another tool word for word, and customers with incomplete profiles gain or lose the offer.
#
# Needs Node.js and npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
country                   "FR"        "DE"        missing     null        ""          49          ["DE","FR"] ["FR"]      "de"
growthbook $ne            shown       hidden      shown       shown       shown       shown       shown       shown       shown
growthbook $nin           shown       hidden      shown       shown       shown       shown       hidden      shown       shown
unleash NOT_IN            shown       hidden      shown       n/a         shown       shown       n/a         n/a         shown
unleash caseInsensitive   shown       hidden      shown       n/a         shown       shown       n/a         n/a         shown
flagd !=                  shown       hidden      shown       shown       shown       error       error       error       shown
optimizely not exact      shown       hidden      hidden      hidden      shown       hidden      n/a         n/a         shown
adobe ne                  shown       hidden      hidden      hidden      shown       shown       hidden      hidden      hidden
orders                    0           3           missing     null        ""          "0"
growthbook $eq            shown       hidden      hidden      hidden      hidden      hidden
unleash NUM_EQ            shown       hidden      hidden      n/a         shown       shown
flagd ==                  shown       hidden      shown       shown       shown       shown
optimizely exact          shown       hidden      hidden      hidden      hidden      hidden
adobe eq                  shown       hidden      hidden      hidden      hidden      shown
SEEN

packages=(
  @growthbook/growthbook@2.2.0 unleash-client@6.12.2 @openfeature/flagd-core@4.0.1 @openfeature/core@1.12.0
  @optimizely/optimizely-sdk@6.6.1 @adobe/aep-rules-engine@3.1.1
)
echo "Running ${packages[*]}"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error "${packages[@]}" > /dev/null

cat > run.cjs <<'JS'
const { GrowthBook } = require("@growthbook/growthbook");
const { Unleash, InMemStorageProvider } = require("unleash-client");
const { FlagdCore } = require("@openfeature/flagd-core");
const sdk = require("@optimizely/optimizely-sdk");
const RulesEngine = require("@adobe/aep-rules-engine");
const { once } = require("node:events");

// Each tool turns a rule into a function from attributes to true, false or "error". The offer is off unless the rule matches.
const tools = {
  growthbook(condition) {
    const features = { offer: { defaultValue: false, rules: [{ condition, force: true }] } };
    return (attributes) => new GrowthBook({ features, attributes }).isOn("offer");
  },
  async unleash(constraint) {
    const data = [{ name: "offer", enabled: true, strategies: [{ name: "default", parameters: {}, constraints: [constraint] }] }];
    const client = new Unleash({
      appName: "finding", url: "http://unused.invalid/", refreshInterval: 0, disableMetrics: true,
      storageProvider: new InMemStorageProvider(), bootstrap: { data },
    });
    await once(client, "ready");
    return (properties) => client.isEnabled("offer", { properties });
  },
  flagd(rule) {
    const core = new FlagdCore();
    const offer = { state: "ENABLED", variants: { on: true, off: false }, defaultVariant: "off", targeting: { if: [rule, "on", "off"] } };
    core.setConfigurations(JSON.stringify({ flags: { offer } }));
    return (attributes) => {
      const answer = core.resolveBooleanEvaluation("offer", false, attributes);
      return answer.errorCode ? "error" : answer.value;
    };
  },
  async optimizely(conditions) {
    const delivery = {
      id: "d", key: "d", layerId: "r", status: "Running", audienceIds: ["a"], forcedVariations: {},
      variations: [{ id: "on", key: "on", featureEnabled: true, variables: [] }], trafficAllocation: [{ entityId: "on", endOfRange: 10000 }],
    };
    const datafile = JSON.stringify({
      version: "4", projectId: "1", accountId: "1", revision: "1", experiments: [], groups: [], events: [], audiences: [],
      attributes: [{ id: "1", key: "country" }, { id: "2", key: "orders" }], typedAudiences: [{ id: "a", name: "a", conditions }],
      rollouts: [{ id: "r", experiments: [delivery] }], featureFlags: [{ id: "f", key: "offer", rolloutId: "r", experimentIds: [], variables: [] }],
    });
    const client = sdk.createInstance({ projectConfigManager: sdk.createStaticProjectConfigManager({ datafile }) });
    await client.onReady();
    return (attributes) => client.createUserContext("ann", attributes).decide("offer").enabled;
  },
  adobe(definition) {
    const condition = { type: "group", definition: { logic: "and", conditions: [{ type: "matcher", definition }] } };
    const engine = RulesEngine({ version: 1, rules: [{ condition, consequences: [{ id: "offer", type: "item", detail: {} }] }] });
    return (attributes) => engine.execute(attributes).flat().length > 0;
  },
};

const print = (label, cells) => console.log((label.padEnd(26) + cells.map((cell) => cell.padEnd(12)).join("")).trimEnd());
async function table(attribute, values, rules) {
  print(attribute, values.map((value) => JSON.stringify(value) ?? "missing"));
  for (const [label, rule] of Object.entries(rules)) {
    const tool = label.split(" ")[0];
    const decide = await tools[tool](rule);
    print(label, values.map((value) => {
      // The context type of Unleash has neither null nor lists. The attribute type of Optimizely has no lists.
      if (tool === "unleash" && typeof value === "object") return "n/a";
      if (tool === "optimizely" && Array.isArray(value)) return "n/a";
      const answer = decide(value === undefined ? {} : { [attribute]: value });
      return { true: "shown", false: "hidden", error: "error" }[answer];
    }));
  }
}

(async () => {
  const exact = (name, value) => ({ type: "custom_attribute", name, match: "exact", value });
  await table("country", ["FR", "DE", undefined, null, "", 49, ["DE", "FR"], ["FR"], "de"], {
    "growthbook $ne": { country: { $ne: "DE" } },
    "growthbook $nin": { country: { $nin: ["DE"] } },
    "unleash NOT_IN": { contextName: "country", operator: "NOT_IN", values: ["DE"] },
    "unleash caseInsensitive": { contextName: "country", operator: "NOT_IN", values: ["DE"], caseInsensitive: true },
    "flagd !=": { "!=": [{ var: "country" }, "DE"] },
    "optimizely not exact": ["not", exact("country", "DE")],
    "adobe ne": { key: "country", matcher: "ne", values: ["DE"] },
  });
  await table("orders", [0, 3, undefined, null, "", "0"], {
    "growthbook $eq": { orders: { $eq: 0 } },
    "unleash NUM_EQ": { contextName: "orders", operator: "NUM_EQ", value: "0" },
    "flagd ==": { "==": [{ var: "orders" }, 0] },
    "optimizely exact": ["and", exact("orders", 0)],
    "adobe eq": { key: "orders", matcher: "eq", values: [0] },
  });
})();
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
