// The tenant's settings.

import { ADMIN, READ, call, may } from "../lib/api.js";
import { kindOf } from "../lib/catalog.js";
import { converted, labeled, suggestions, textInput } from "../lib/controls.js";
import { ask, button, card, details, h, p, row } from "../lib/dom.js";
import { objectFields } from "../lib/schema-form.js";
import { output, perform, region, roleHint } from "../lib/widgets.js";
import { EVERYWHERE, editor } from "../studio/editor.js";

const COMMON = ["timeZone", "weekStart", "reportingCurrency", "defaultFlowKey"];

/**
 * Only a direct call changes this setting, so it is not part of the form.
 * @type {(view: View, out: HTMLElement, reload: () => Promise<void>) => Promise<Child>}
 */
async function approval({ signal }, out, reload) {
  const { requireApproval } = await call("get", "/api/v1/settings", { signal });
  const [verb, effect] = requireApproval
    ? ["Stop requiring approval", "Editors will be able to publish their own changes."]
    : ["Require approval", "Every change will need a second person's approval. Scripts that write offers through the API will be refused."];
  const toggle = async () => {
    if (!(await ask(verb, p(effect)))) return false;
    await call("put", "/api/v1/settings", { query: EVERYWHERE, body: { requireApproval: !requireApproval } }).finally(reload);
    return null;
  };
  return [
    p(
      requireApproval
        ? "Every change needs the approval of somebody who is not its author. Emergency exclusions never wait."
        : "Editors can publish their own changes.",
    ),
    roleHint("Changing this", [ADMIN]) ?? row(button(verb, () => perform(out, toggle))),
  ];
}

/** @param {Binding} value */
function timeZoneField(value) {
  const input = textInput(value, { required: true });
  suggestions(input)(["UTC", ...Intl.supportedValuesOf("timeZone")]);
  return labeled(value, "Time zone", input, "Schedules, limits and reports use it.");
}

/** An expression may contain commas, so each has its own line. @param {Binding} list */
function featuresField(list) {
  const lines = converted(
    list,
    (items) => items?.join("\n"),
    (text) => text?.split("\n").filter((/** @type {string} */ line) => line.trim()),
  );
  return labeled(
    list,
    "Features",
    textInput(lines, { rows: 4, class: "code" }),
    "The expressions that the decision log records, one on each line, such as offer.margin.",
  );
}

/** @type {ConsoleScreen} */
export const general = {
  path: "settings",
  title: "General",
  needs: [READ],
  render(view) {
    const [{ schema }, out] = [kindOf("settings"), output()];
    const context = { view, custom: { timeZone: timeZoneField, features: featuresField } };
    const rest = schema["x-order"]?.filter((name) => !COMMON.includes(name) && name !== "requireApproval");
    const load = () =>
      editor(view, {
        kind: "settings",
        blank: () => [{}],
        draw: ({ main: { cursor } }) =>
          h(
            "fieldset",
            { class: "contents", disabled: !may(ADMIN) },
            card(
              "Settings",
              objectFields(context, schema, cursor, { only: COMMON }),
              details("More settings", objectFields(context, schema, cursor, { only: rest })),
            ),
          ),
        buttons: (_, { saveButton }) => roleHint("Changing the settings", [ADMIN]) ?? saveButton("Review changes", {}, true),
      });
    return [
      card(
        "Approval",
        region(view, (reload) => approval(view, out, reload)),
        out,
      ),
      region(view, load),
    ];
  },
};
