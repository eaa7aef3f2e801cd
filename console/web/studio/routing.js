// Which requests reach which flow (docs/reference/flows.md, "Which flow decides").

import { call } from "../lib/api.js";
import { cached, listAll } from "../lib/catalog.js";
import { h, link, named, notice, p } from "../lib/dom.js";

const FLOWS = "decision-flows";

/**
 * @typedef {object} Target A channel, placement or activity that a request can ask for.
 * @property {string} id
 * @property {string} title
 * @property {{channel?: string, placement?: string, activities?: string[]}} request
 * @property {boolean} hasOwnFlow False if the target inherits its flow.
 * @property {string[]} flowKeys The flow that decides, and then the flows that it calls.
 */

/** @typedef {{flows: Entity[], targets: Target[]}} Routing */

/** Returns the keys of the flows that steps call, also in branches. @type {(value: Json) => string[]} */
function calledKeys(value) {
  if (!value || typeof value !== "object") return [];
  return value.type === "call_flow" ? [value.config?.flowKey] : Object.values(value).flatMap(calledKeys);
}

/** Returns `key`, and the keys of all flows that its live version calls. @type {(view: View, flows: Entity[], key?: string) => Promise<string[]>} */
async function reachedKeys(view, flows, key) {
  const keys = new Set(key ? [key] : []);
  for (const reached of keys) {
    const flow = flows.find((own) => own.key === reached);
    let config = flow?.publishedConfig;
    if (!config && flow?.decisionFlowVersion) {
      const load = () => call("get", "/api/v1/decision-flows/{id}/versions", { id: flow.id, signal: view.signal });
      const versions = await cached(view, `versions/${flow.id}`, load);
      config = Object(versions.items).at(-1).draftConfig;
    }
    for (const called of calledKeys(config)) keys.add(called);
  }
  return [...keys];
}

/** @type {(view: View, kind: string, effects: Api["ChangeSetEffect"][]) => Promise<Entity[]>} */
async function entitiesAfter(view, kind, effects) {
  const stored = await cached(view, `all/${kind}`, () => listAll(view, kind));
  const entities = new Map(stored.map((entity) => [entity.id, entity]));
  for (const { id, after } of effects.filter((effect) => effect.kind === kind)) {
    if (after) entities.set(String(id), { id, ...entities.get(String(id)), ...Object(after) });
    else entities.delete(String(id));
  }
  return [...entities.values()];
}

/** Returns the routing as it would be after `effects`. @type {(view: View, effects?: Api["ChangeSetEffect"][]) => Promise<Routing>} */
export async function loadRouting(view, effects = []) {
  const kinds = [FLOWS, "channels", "placements", "activities"];
  const [flows, channels, placements, activities] = await Promise.all(kinds.map((kind) => entitiesAfter(view, kind, effects)));
  const stored = await cached(view, "routing/settings", () => call("get", "/api/v1/settings", { signal: view.signal }));
  /** @type {typeof stored} */
  const settings = { ...stored, ...Object(effects.find(({ kind }) => kind === "settings")?.after) };
  const defaultKeys = await reachedKeys(view, flows, settings.defaultFlowKey ?? undefined);
  /** @type {Target} */
  const root = { id: "", title: "No channel", request: {}, hasOwnFlow: true, flowKeys: defaultKeys };

  /** @type {Map<string, Target>} */
  const targets = new Map();
  /** @type {(noun: string, entity: Entity, parent: Target | undefined, request: Target["request"]) => Promise<void>} */
  const add = async (noun, { id, name, status, decisionFlowKey }, parent, request) => {
    if (!parent || status !== "active") return;
    const route = settings.routes.find(({ channelId, placementId }) => (placementId ?? channelId) === id);
    const key = decisionFlowKey ?? route?.decisionFlowKey;
    const flowKeys = key ? await reachedKeys(view, flows, key) : parent.flowKeys;
    targets.set(id, { id, title: `${noun} ${name}`, request: { channel: parent.request.channel, ...request }, hasOwnFlow: Boolean(key), flowKeys });
  };
  for (const channel of channels) await add("Channel", channel, root, { channel: channel.name });
  for (const placement of placements) await add("Placement", placement, targets.get(placement.channelId), { placement: placement.id });
  for (const activity of activities) await add("Activity", activity, targets.get(activity.placementId), { activities: [activity.id] });
  return { flows, targets: [...targets.values(), root] };
}

/** Names everything that leads requests to a flow. @type {(routing: Routing, key: string) => string[]} */
export const usesOf = ({ targets }, key) =>
  targets
    .filter(({ hasOwnFlow, flowKeys }) => hasOwnFlow && flowKeys.includes(key))
    .map(({ id, title, flowKeys: [first] }) => (id ? title : "Default flow") + (first === key ? "" : ` (through ${first})`));

/** Warns if nothing leads requests to a flow. @type {(routing: Routing, key: string) => Child} */
export const unusedNote = (routing, key) =>
  usesOf(routing, key).length === 0 &&
  notice(
    "warn",
    h("p", { class: "lead" }, "No request is routed to the flow ", named(key), "."),
    p("The flow decides only for API requests that name it, or a flow that calls it, in ", h("code", {}, "decisionFlowKey"), "."),
    p(
      "To use a published flow, make it the default flow or add a route under ",
      link("General", "settings"),
      ", or choose it in an ",
      link("activity", "activities"),
      ".",
    ),
  );

/** Warns of each flow that a set publishes, but that no request reaches. @type {(view: View, set: Api["StoredChangeSet"]) => Promise<Child>} */
export async function unusedFlows(view, { effects, published }) {
  const ids = (effects ?? []).filter(({ kind, after }) => kind === FLOWS && Object(after).publishedVersion).map(({ id }) => id);
  if (!ids.length) return null;
  const routing = await loadRouting(view, published ? [] : (effects ?? []));
  return routing.flows.filter(({ id }) => ids.includes(id)).map(({ key }) => unusedNote(routing, key));
}
