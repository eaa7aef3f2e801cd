// Change before it is real: a flow's draft against its live version, with publishing and rolling back.

import { CUSTOMERS, READ, WRITE, call, may, send } from "./api.js";
import { agree, badge, card, details, field, figures, form, h, hint, link, named, notice, p, row, table } from "./dom.js";
import { count, factor, number, percent, time } from "./format.js";
import { action, channelField, output, perform, region, roleHint } from "./widgets.js";

const SAMPLE_CUSTOMERS = 1_000;
const WHAT_IF_TIMEOUT_MS = 120_000;
/** The offers and the budgets of a prediction that are listed: those that move most. */
const MOVES_LISTED = 20;

/** @typedef {{version: number, publishedAt: string, draftConfig: Record<string, unknown>}} Version */

/** Refuses to go on while the editor holds text that the node has not seen. */
function checkSaved() {
  const editor = document.querySelector("textarea#draft");
  if (editor instanceof HTMLTextAreaElement && editor.value !== editor.defaultValue)
    throw new Error("The editor has changes that are not saved. Save the draft first.");
}

/** @param {View} view */
async function flowList({ signal }) {
  const { items } = await call("get", "/api/v1/decision-flows", { query: { limit: 1000 }, signal });
  const rows = items.map((flow) => [
    link(named(flow.name), "change", { flow: flow.id }),
    named(flow.key),
    flow.decisionFlowVersion ?? "none",
    time(flow.updatedAt),
  ]);
  if (!items.length) return p("There is no flow yet. The base flow decides: it ranks by priority.");
  return table("Flows", ["Flow", "Key", "#Live version", "Last change"], rows);
}

/** @type {(before: number, after: number, format?: (value: number) => string) => string} */
const fromTo = (before, after, format = number) => (before === after ? format(after) : `${format(before)} → ${format(after)}`);

/** @type {(view: View, report: Api["Report"] & {failed: number}) => Promise<Child>} */
async function prediction({ signal }, { decisions, changed, failed, before, after, offers, caps }) {
  if (!decisions)
    return notice(
      "warn",
      p(failed ? `All ${number(failed)} decisions failed. Try the same request under Why?` : "There is no stored customer to try it on."),
    );
  /** @type {<Move extends {before: number, after: number}>(moves: Move[]) => Move[]} */
  const largest = (moves) =>
    moves
      .filter((move) => move.before !== move.after)
      .sort((a, b) => Math.abs(b.after - b.before) - Math.abs(a.after - a.before))
      .slice(0, MOVES_LISTED);
  const [moved, budgets] = [largest(offers), largest(caps)];
  const names = new Map();
  for (const id of new Set([...moved, ...budgets].map(({ offerId }) => offerId))) {
    names.set(id, (await call("get", "/api/v1/offers/{id}", { id, signal })).name);
  }
  const offer = (/** @type {string} */ id) => link(named(names.get(id)), "offers", { id });
  return [
    notice(
      changed ? "warn" : "good",
      h("p", { class: "lead" }, `${number(changed)} of ${count(decisions, "decision")} would change (${percent(changed / decisions)}).`),
      failed > 0 && p(`${number(failed)} more failed.`),
    ),
    figures([
      ["Propositions", fromTo(before.propositions, after.propositions)],
      ["Mean score", fromTo(before.meanScore, after.meanScore, factor)],
      ["Revenue value", fromTo(before.revenue, after.revenue)],
    ]),
    moved.length > 0 &&
      table(
        "Offers that move most",
        ["Offer", "#Proposed now", "#With the draft"],
        moved.map((move) => [offer(move.offerId), number(move.before), number(move.after)]),
      ),
    budgets.length > 0 &&
      details(
        "What it takes of each budget",
        table(
          "Budgets that move most",
          ["Offer", "Budget", "#Taken now", "#With the draft"],
          budgets.map((move) => [offer(move.offerId), named(move.key), number(move.before), number(move.after)]),
        ),
      ),
  ];
}

/** @type {(view: View, flow: Api["DecisionFlow"]) => Promise<Child>} */
async function trial(view, flow) {
  const out = output();
  const channels = (await call("get", "/api/v1/channels", { query: { limit: 1000 }, signal: view.signal })).items;
  const run = async (/** @type {Record<string, string>} */ { channel, segment }) => {
    checkSaved();
    // A flow that was never published is compared with the flow that decides today.
    const request = { channel: channel || undefined, decisionFlowKey: flow.decisionFlowVersion ? flow.key : undefined };
    const body = {
      profiles: { limit: SAMPLE_CUSTOMERS, segment: segment || undefined, request },
      changes: [{ kind: "decision-flows", id: flow.id, publish: true }],
      decisionFlowKey: flow.key,
    };
    const lines = (await send("post", "/api/v1/what-if", { body, signal: view.signal, timeoutMs: WHAT_IF_TIMEOUT_MS })).trim().split("\n");
    const all = lines.map((line) => JSON.parse(line));
    const report = all.find(({ type }) => type === "report");
    if (!report) throw new Error(all.findLast(({ problem }) => problem)?.problem.detail ?? "The prediction broke off.");
    return prediction(view, report);
  };
  return [
    p(
      `Proffer decides twice for up to ${number(SAMPLE_CUSTOMERS)} stored customers, as if they all asked this flow: as it is, and with the draft. It writes nothing.`,
    ),
    form(
      (values) => perform(out, () => run(values), true),
      row(
        channelField(channels),
        field("Only this segment", h("input", { name: "segment", placeholder: "Everybody" })),
        h("button", { class: "primary" }, "Try the draft"),
      ),
    ),
    out,
  ];
}

/** @type {(view: View, id: string, out: HTMLElement, reload: () => Promise<void>) => Promise<Child>} */
async function flowPage(view, id, out, reload) {
  const read = { id, signal: view.signal };
  const [flow, history] = await Promise.all([
    call("get", "/api/v1/decision-flows/{id}", read),
    call("get", "/api/v1/decision-flows/{id}/versions", read),
  ]);
  const versions = /** @type {Version[]} */ (history.items).toSorted((a, b) => b.version - a.version);
  const live = flow.decisionFlowVersion;
  const changes = live ? (await call("get", "/api/v1/decision-flows/{id}/diff", { ...read, query: { from: live, to: "draft" } })).changes : [];
  const isNew = !live || changes.length > 0;

  const write = { id: flow.id, query: { wait: "all" } };
  /** @type {(change: Promise<Api["DecisionFlow"]>, done: string) => Promise<Child>} */
  const report = async (change, done) => {
    const { decisionFlowVersion, warnings } = await change;
    // A refused write reloads nothing, so that the text in the editor stays.
    await reload();
    return notice(
      "good",
      p(done, decisionFlowVersion && ` Version ${decisionFlowVersion} is live on every node.`),
      warnings?.map((warning) => p(warning)),
    );
  };
  /** @type {(draftConfig: Record<string, unknown> | undefined, done: string) => Promise<Child>} */
  const saveDraft = (draftConfig, done) =>
    report(call("put", "/api/v1/decision-flows/{id}", { ...write, headers: { "If-Match": `"${flow.revision}"` }, body: { draftConfig } }), done);
  const publish = async () => {
    checkSaved();
    if (!(await agree("The draft will decide all requests that use this flow, at once.", "Publish"))) return false;
    if ((await call("get", "/api/v1/decision-flows/{id}", read)).revision !== flow.revision) {
      await reload();
      throw new Error("Somebody has changed this flow meanwhile. Look at it again before you publish.");
    }
    return report(call("post", "/api/v1/decision-flows/{id}/publish", write), "Published.");
  };
  const discard = async () =>
    (await agree("The draft's changes will be lost.", "Discard")) &&
    saveDraft(versions.find(({ version }) => version === live)?.draftConfig, "The draft is discarded.");
  const rollBack = async (/** @type {number} */ version) =>
    (await agree(`Version ${version} will decide all requests that use this flow, at once. The draft stays as it is.`, "Roll back")) &&
    report(call("post", "/api/v1/decision-flows/{id}/rollback", { ...write, body: { version } }), "Rolled back.");

  const value = (/** @type {unknown} */ json) => (json === undefined ? "–" : h("code", {}, JSON.stringify(json)));
  const differences = changes.map(({ pointer, before, after }) => [h("code", {}, pointer), value(before), value(after)]);
  return [
    card(
      [named(flow.name), ": the draft"],
      changes.length
        ? table("Differences", ["Where", `Live (version ${live})`, "Draft"], differences)
        : p(live ? `It is the same as version ${live}, which is live.` : "It was never published."),
      details(
        "Edit the draft",
        form(
          ({ draft }) => perform(out, async () => saveDraft(JSON.parse(draft), "The draft is saved.")),
          row(
            field(
              "The draft as JSON",
              h("textarea", { id: "draft", name: "draft", rows: 16, readonly: !may(WRITE) }, JSON.stringify(flow.draftConfig, null, 2)),
            ),
          ),
          row(h("button", { disabled: !may(WRITE) }, "Save the draft")),
        ),
      ),
      isNew && row(action("Publish the draft", WRITE, out, publish), live && action("Discard the draft", WRITE, out, discard)),
      roleHint("Changing a flow", [WRITE]),
    ),
    isNew && card("What would change", roleHint("A prediction", [CUSTOMERS]) ?? (await trial(view, flow))),
    live &&
      card(
        "Versions",
        table(
          "Versions",
          ["#Version", "Published", "Action"],
          versions.map(({ version, publishedAt }) => [
            version,
            time(publishedAt),
            version === live ? badge("good", "live") : action(`Roll back to ${version}`, WRITE, out, () => rollBack(version)),
          ]),
        ),
        hint("A rollback publishes the old version again, under a new number."),
      ),
  ];
}

/** @type {ConsoleScreen} */
export const change = {
  path: "change",
  title: "Change before it is real",
  needs: [READ],
  render(view) {
    const [id, out] = [view.params.get("flow"), output()];
    if (!id)
      return card(
        "Choose a flow",
        region(view, () => flowList(view)),
      );
    return [out, region(view, (reload) => flowPage(view, id, out, reload))];
  },
};
