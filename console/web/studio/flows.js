// Decision flows: each is drawn as its steps, with a form for each step.

import { ADMIN, READ, call } from "../lib/api.js";
import { isObject, kindOf, openApi, variantFor, variantsOf } from "../lib/catalog.js";
import { holding, labeled, redrawable, watched } from "../lib/controls.js";
import { badge, bullets, button, card, details, field, h, hint, named, notice, p, removeButton, row, select, show, table } from "../lib/dom.js";
import { time } from "../lib/format.js";
import { sortableTable } from "../lib/list.js";
import { blankOf, fields, isUsual, jsonInput, memberField, objectFields, titleOf, wordLabel } from "../lib/schema-form.js";
import { output, region, roleHint } from "../lib/widgets.js";
import { isSame } from "./draft.js";
import { editor, proposeButton } from "./editor.js";
import { columnsOf, entityList, newButton, showHeading } from "./entities.js";
import { describeEffects } from "./effects.js";
import { loadRouting, unusedNote, usesOf } from "./routing.js";

/** @typedef {import("../lib/controls.js").Cursor} Cursor */
/** @typedef {{id: string, type: string, phase: number, position: number, config?: Json}} Step */

const KIND = "decision-flows";
const PHASES = ["Narrow the offers", "Score and rank", "Respond"];
/** The steps of a new flow. They apply all rules and contact policies. */
const FIRST_STEPS = ["inventory", "qualify", "contact_policy", "score", "rank", "response"];
/** The order in which the steps run. A new step takes its place in it. */
const PIPELINE =
  "inventory match_creatives enrich qualify filter conditional contact_policy call_flow score optimize rank group compute set_properties response".split(
    " ",
  );

const stepSchemas = () => variantsOf(openApi.components.schemas.FlowNode);
const typeOf = (/** @type {JsonSchema} */ schema) => schema.properties?.type.enum?.[0] ?? "";

/** Returns `steps` with a new step in its place. @type {(steps: Step[], type: string) => Step[]} */
function withStep(steps, type) {
  const { phase, config } = stepSchemas().find((schema) => typeOf(schema) === type)?.properties ?? {};
  let id = type;
  for (let number = 2; steps.some((step) => step.id === id); number++) id = `${type}_${number}`;
  const step = { id, type, phase: phase?.minimum ?? 1, position: 0, config: blankOf(config ?? {}) };
  const sorted = steps.toSorted((a, b) => a.position - b.position);
  const later = sorted.findIndex(
    (other) => other.phase > step.phase || (other.phase === step.phase && PIPELINE.indexOf(other.type) > PIPELINE.indexOf(type)),
  );
  return sorted.toSpliced(later < 0 ? sorted.length : later, 0, step).map((own, position) => Object.assign(own, { position }));
}

/** Lists the settings of a step that differ from the defaults. @type {(step: Step, schema: JsonSchema) => string} */
function stepSummary({ config }, schema) {
  const properties = variantFor(variantsOf(schema.properties?.config ?? {}), config ?? {})?.properties ?? {};
  const set = Object.entries(config ?? {}).filter(([name, value]) => !isUsual(value, properties[name]));
  const text = (/** @type {Json} */ value) =>
    Array.isArray(value) ? `: ${value.length}` : typeof value === "object" ? "" : `: ${value === true ? "yes" : value}`;
  return set.map(([name, value]) => titleOf(name, properties[name]) + text(value)).join(" · ");
}

/** The steps whose forms are open. @type {WeakSet<Step>} */
const opened = new WeakSet();

/** @type {(view: View, cursor: Cursor, remove: () => void) => HTMLElement} */
function stepForm(view, cursor, remove) {
  /** @type {Step} */
  const step = cursor.get();
  const schema = variantFor(stepSchemas(), step);
  const branch = (/** @type {Cursor} */ nodes, /** @type {JsonSchema} */ { title }) =>
    h("div", { class: "wide" }, h("p", { class: "caption" }, title === "Else" ? "Otherwise" : "Then"), stepList(view, nodes, true));
  const context = { view, custom: { nodes: branch, else: branch } };
  const form = schema
    ? [hint(schema.description?.replaceAll("`", "")), fields(memberField(context, "config", schema.properties?.config ?? {}, cursor.at("config")))]
    : labeled(cursor, "This step is of an unknown type", jsonInput(cursor));
  const [name, summary] = [wordLabel(String(step.type)), h("span", { class: "soft" })];
  const showSummary = () => show(summary, schema && stepSummary(step, schema));
  const element = details([h("b", {}, name), " ", summary], form);
  element.open = opened.has(step);
  element.addEventListener("toggle", () => (element.open ? opened.add(step) : opened.delete(step)));
  element.addEventListener("change", showSummary);
  showSummary();
  return holding(cursor, h("li", { class: "item" }, element, step.type !== "inventory" && removeButton(`the step ${name}`, remove)));
}

/**
 * Draws steps in the order in which they run. A branch holds only steps of the first phase.
 * @type {(view: View, cursor: Cursor, isBranch?: boolean) => HTMLElement}
 */
const stepList = (view, cursor, isBranch) =>
  redrawable((redraw) => {
    /** @type {Step[]} */
    const steps = cursor.get() ?? [];
    if (!Array.isArray(steps) || !steps.every(isObject)) return labeled(cursor, "These steps are not valid", jsonInput(cursor));
    const drawn = (/** @type {Step[]} */ some) =>
      h(
        "ol",
        { class: "steps" },
        some
          .toSorted((a, b) => a.position - b.position)
          .map((step) => stepForm(view, cursor.at(steps.indexOf(step)), () => (cursor.set(steps.filter((other) => other !== step)), redraw()))),
      );
    const allowed = stepSchemas().filter((schema) => (isBranch ? schema.properties?.phase.minimum === 1 && typeOf(schema) !== "inventory" : true));
    const types = select("", [["", "Choose a type…"], ...allowed.map((schema) => /** @type {Options[0]} */ ([typeOf(schema), schema.title ?? ""]))]);
    const add = () => {
      if (!types.value) return types.focus();
      const next = withStep(steps, types.value);
      const index = next.findIndex((step) => !steps.includes(step));
      opened.add(next[index]);
      // The ids of steps in branches must differ from all others too.
      if (isBranch) next[index].id += `_${crypto.getRandomValues(new Uint16Array(1))[0]}`;
      cursor.set(next);
      redraw(cursor.at(index).pointer);
    };
    const phaseOf = (/** @type {Step} */ { phase }) => Math.min(3, Math.max(1, Number(phase) || 1));
    const lacks = (/** @type {string} */ type) => !isBranch && !JSON.stringify(steps).match(new RegExp(`"type":"(${type}|call_flow)"`));
    return holding(
      cursor,
      h(
        "div",
        {},
        lacks("qualify") && notice("warn", p("Without a Qualify step, no rule applies: every customer can get every offer.")),
        lacks("contact_policy") && notice("warn", p("Without a Contact policy step, no contact policy applies.")),
        isBranch
          ? drawn(steps)
          : PHASES.map((title, index) => [
              h("p", { class: "caption" }, `${index + 1}. ${title}`),
              drawn(steps.filter((step) => phaseOf(step) === index + 1)),
            ]),
        row(field("New step", types), button("Add step", add)),
      ),
    );
  });

/** @typedef {{version: number, publishedAt: string, draftConfig: Json}} Version */

/** @type {(flow: Entity, versions: Version[], out: HTMLElement) => Child} */
function versionsCard(flow, versions, out) {
  const rows = versions
    .toReversed()
    .map(({ version, publishedAt }) => [
      version,
      time(publishedAt),
      version === flow.decisionFlowVersion
        ? badge("good", "Live")
        : proposeButton(`Roll back to version ${version} of`, KIND, flow, { version }, out, "Roll back"),
    ]);
  return card(
    "Versions",
    table("Versions", ["Version", "Published", "Action"], rows),
    hint("A rollback publishes the old version again, under a new number."),
  );
}

/** Says which requests reach a flow, and offers to make it the default. @type {(view: View, flow: Entity, out: HTMLElement) => Promise<Child>} */
async function usage(view, { key, name, status }, out) {
  const routing = await loadRouting(view);
  const isDefault = routing.targets.some(({ id, flowKeys }) => !id && flowKeys[0] === key);
  const change = { set: { defaultFlowKey: key } };
  const makeDefault = proposeButton("Set the default flow to", "settings", { name }, change, out, "Make this the default flow");
  return [
    unusedNote(routing, key) || bullets(usesOf(routing, key).map(named)),
    status === "active" && !isDefault && (roleHint("Changing the default flow", [ADMIN]) ?? row(makeDefault)),
  ];
}

/** @type {(view: View, items: Entity[]) => Promise<Child>} */
async function flowTable(view, items) {
  const routing = await loadRouting(view);
  const uses = (/** @type {Entity} */ { key }) => usesOf(routing, key).join("; ");
  /** @type {import("../lib/list.js").Column<Entity>[]} */
  const columns = [
    { title: "Used by", sort: uses, cell: (flow) => (uses(flow) ? named(uses(flow)) : badge("warn", "Not routed")) },
    { title: "#Live version", cell: (flow) => flow.decisionFlowVersion ?? "–" },
  ];
  return sortableTable("Flows", columnsOf(view, KIND).toSpliced(-1, 0, ...columns), items);
}

const firstConfig = () => ({ version: 2, nodes: FIRST_STEPS.reduce(withStep, []) });

/** @type {(view: View, out: HTMLElement) => Promise<Child>} */
async function flowPage(view, out) {
  const id = view.params.get("id");
  const stored =
    id && !view.params.has("change") && !view.params.has("after")
      ? await call("get", "/api/v1/decision-flows/{id}/versions", { id, signal: view.signal })
      : null;
  const versions = /** @type {Version[]} */ (stored?.items ?? []);
  /** @type {import("./editor.js").Form["draw"]} */
  const draw = ({ main }) => {
    showHeading(view, main, out);
    const [{ base, cursor }, live] = [main, versions.at(-1)];
    const config = cursor.at("draftConfig");
    const start = (/** @type {() => void} */ redraw) =>
      row(button("Start with the usual steps", () => watched(config, redraw).set({ ...config.get(), ...firstConfig() })));
    const steps = redrawable((redraw) => (config.at("nodes").get() ? stepList(view, config.at("nodes")) : start(redraw)));
    const unpublished = base && live && !isSame(live.draftConfig, base.draftConfig);
    const experiment = variantsOf(openApi.components.schemas.FlowSettings)[0].properties?.experiment ?? {};
    return [
      base &&
        card(
          "Used by",
          region(view, () => usage(view, base, out)),
        ),
      unpublished &&
        card(
          `Draft changes since version ${live.version}`,
          describeEffects(view, [
            { kind: KIND, id: base.id, name: base.name, before: { draftConfig: live.draftConfig }, after: { draftConfig: base.draftConfig } },
          ]),
        ),
      card(
        "Details",
        objectFields({ view }, kindOf(KIND).schema, cursor, { only: base ? ["name", "description"] : ["name", "key", "description"] }),
        base && hint("Requests name this flow by its key: ", h("code", {}, base.key)),
      ),
      card("Steps", steps),
      card(
        "Holdout",
        hint("An experiment withholds the flow's offers from some customers, to measure what the offers add."),
        fields(memberField({ view }, "experiment", experiment, config.at("flowConfig", "experiment"))),
      ),
      base && live && versionsCard(base, versions, out),
    ];
  };
  /** @type {import("./editor.js").Form["buttons"]} */
  const buttons = (_, { saveButton }) => [
    saveButton("Save draft", { isHarmless: true }),
    saveButton("Review and publish", { verb: "Publish", publish: true }, true),
  ];
  return editor(view, { kind: KIND, blank: () => [{ draftConfig: firstConfig() }], draw, buttons });
}

/** @type {ConsoleScreen} */
export const flows = {
  path: KIND,
  title: "Flows",
  needs: [READ],
  render(view) {
    const out = output();
    if (view.params.has("id") || view.params.has("new")) return [out, region(view, () => flowPage(view, out))];
    view.actions(newButton(KIND));
    const purpose = "A flow lists the steps of a decision. Without one, Proffer applies all rules and policies, and ranks by priority.";
    return entityList(view, KIND, purpose, (items) => flowTable(view, items));
  },
};
