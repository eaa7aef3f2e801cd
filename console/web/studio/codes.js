// A code pool's own fields, its usage, and the import of codes.

import { ADMIN, SLOW_TIMEOUT_MS, call } from "../lib/api.js";
import { choice, entityChoice, labeled, redrawable, textInput, watched } from "../lib/controls.js";
import { card, field, figures, h, hint, link, notice, p, row } from "../lib/dom.js";
import { CODES, count, number, time } from "../lib/format.js";
import { action, draftNotice, output, region } from "../lib/widgets.js";

export const POOLS = "code-pools";

/** @type {Options} */
const KINDS = [
  ["shared", "Shared: one code for all"],
  ["generated", "Generated for each customer"],
  ["imported", "Imported from a list"],
];

/** @type {(view: View, part: import("./draft.js").Part) => import("../lib/schema-form.js").FormContext["custom"]} */
export function poolControls(view, { base, cursor }) {
  const [offer, kind, code] = ["offerId", "kind", "code"].map((name) => cursor.at(name));
  /** @type {typeof labeled} */
  const fixed = (value, title, control) => labeled(value, title, Object.assign(control, { disabled: Boolean(base) }), "You cannot change it later.");
  return {
    offerId: () => fixed(offer, "Offer", entityChoice(view, offer, { kind: "offers", fits: (own) => own.kind !== "fallback" })),
    kind: () =>
      redrawable((redraw) => {
        const switched = watched(kind, () => (code.set(undefined), redraw()));
        return [
          fixed(kind, "Type", choice(switched, KINDS)),
          kind.get() === "shared" && labeled(code, "Code", textInput(code, { required: true }), "A creative shows it as {{promotion.code}}."),
        ];
      }),
    code: () => null,
  };
}

/** @type {(view: View, id: string) => Promise<Child>} */
async function usage({ signal }, id) {
  const { accounts } = await call("get", "/api/v1/offers/{id}/budget", { id, signal });
  const now = new Date().toISOString();
  const current = accounts.filter(({ from, until }) => (from ?? now) <= now && now <= (until ?? now));
  const rows = current.flatMap((account) => {
    const { key, countOn, limit, spent, reserved, until } = account;
    const left = number(Math.max(0, limit - spent - reserved));
    if (key === CODES) return figures([["Codes given out", limit < 1e9 ? `${number(spent)} of ${number(limit)}` : number(spent)]]);
    if (countOn !== "redemption") return [];
    return figures([
      ["Redeemed", number(spent)],
      ["Held in carts", number(reserved)],
      [until ? `Left until ${time(until)}` : "Left", left],
    ]);
  });
  const more = [link("the offer", "offers", { id }), " that count on redemption. ", link("Open the report", "reports", { offer: id, by: "day" })];
  return [rows, hint("The limits are the caps of ", more)];
}

/** @type {(id: string, reload: () => Promise<void>) => Child} */
function importForm(id, reload) {
  const [input, out] = [h("input", { type: "file" }), output()];
  const send = async () => {
    const lines = await input.files?.[0]?.text();
    if (lines === undefined) throw new Error("Choose a file.");
    // A corrected file must be chosen again.
    input.value = "";
    const { added, changeSet } = await call("post", "/api/v1/code-pools/{id}/codes", {
      id,
      lines,
      query: { wait: "all" },
      timeoutMs: SLOW_TIMEOUT_MS,
    });
    if (changeSet) return draftNotice(changeSet);

    await reload();
    return notice("good", p(`Imported ${count(added, "code")}.`));
  };
  return [
    row(field("List of codes", input), action("Import codes", ADMIN, out, send)),
    hint("One code on each line, or CSV with the columns code, customerId and state."),
    out,
  ];
}

/** @type {(view: View, pool: Entity) => Child} */
export function poolUse(view, { id, kind, offerId }) {
  let reload = async () => {};
  const numbers = region(view, (again) => ((reload = again), usage(view, offerId)), 5_000);
  return card("Usage", numbers, kind === "imported" && importForm(id, reload));
}
