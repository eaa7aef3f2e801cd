// The history of an offer, with undo.

import { DRAFT, WRITE, call, may, orNull } from "../lib/api.js";
import { PAGE_MAX, kindOf } from "../lib/catalog.js";
import { badge, button, details, h, hint, link, named, row } from "../lib/dom.js";
import { all, label, person, time } from "../lib/format.js";
import { output, perform, region } from "../lib/widgets.js";
import { undo } from "./changes.js";
import { SYSTEM_MEMBERS, updateOf } from "./draft.js";
import { propose } from "./editor.js";
import { describeEffects } from "./effects.js";

const CHANGES_LISTED = 60;

/** Says in a few words what some changes did. @param {Api["OfferChange"][]} changes */
function headline(changes) {
  const phrase = (/** @type {Api["OfferChange"]} */ { kind, before, after }) => {
    if (kind !== "offers") return kind === "creatives" ? ["creatives"] : ["rules"];
    const names = Object.keys(Object(after)).filter((name) => !SYSTEM_MEMBERS.includes(name));
    return before ? names.map((name) => label(name.replace(/Id$/, "")).toLowerCase()) : [];
  };
  const offer = changes.find(({ kind }) => kind === "offers");
  const { status, emergencyExcluded } = Object(offer?.after);
  if (offer && !offer.before) return "Created the offer";
  if (emergencyExcluded !== undefined) return emergencyExcluded ? "Excluded the offer" : "Lifted the exclusion";
  const [{ kind, before, after }] = changes;
  if (changes.length === 1 && !(before && after)) return `${after ? "Added" : "Removed"} the ${kindOf(kind).noun} ${changes[0].name}`;
  const parts = [...new Set(changes.flatMap(phrase))].map((part) => (part === "status" ? `status to ${status}` : part));
  return parts.length ? `Changed ${all(parts)}` : "Saved without changes";
}

/**
 * Returns the way to undo the changes of one revision.
 * @type {(view: View, changes: Api["OfferChange"][], isUndone: boolean, out: HTMLElement) => Child}
 */
function undoing(view, changes, isUndone, out) {
  const [{ changeSetId, kind, id, name, before, after }] = changes;
  if (changes.some((change) => "emergencyExcluded" in Object(change.before) && change.after)) return null;
  if (changeSetId) {
    const revert = async () => {
      const set = await call("get", "/api/v1/change-sets/{id}", { id: changeSetId }).catch(orNull);
      if (!set) throw new Error("This change is too old to undo.");
      return undo(view, set);
    };
    return [
      isUndone ? badge("", "Undone") : may(WRITE) && button("Undo", () => perform(out, revert)),
      link("View the change", "changes", { id: changeSetId }),
    ];
  }
  if (changes.length > 1 || !before || !after) return null;
  return (
    may(DRAFT) && button("Undo", () => perform(out, () => propose(`Undo an edit of ${name}`, [{ kind, id, set: updateOf(kind, after, before) }])))
  );
}

/** @type {(view: View, id: string) => Child} */
export function history(view, id) {
  const out = output();
  const load = async () => {
    const { items } = await call("get", "/api/v1/offers/{id}/history", { id, query: { limit: CHANGES_LISTED }, signal: view.signal });
    const sets = (await call("get", "/api/v1/change-sets", { query: { limit: PAGE_MAX }, signal: view.signal })).items;
    const entries = [...Map.groupBy(items, ({ revision }) => revision).values()].map((changes) => {
      const [{ at, actor, changeSetId }] = changes;
      const set = sets.find(({ id }) => id === changeSetId);
      const entry = details([set?.reverts && "Undo: ", headline(changes), " ", h("span", { class: "soft" }, named(person(actor)), `, ${time(at)}`)]);
      // Each creative has a frame, so an entry is drawn only when it is opened.
      entry.addEventListener("toggle", () => entry.append(h("div", {}, describeEffects(view, changes.toReversed()))), { once: true });
      return h("li", {}, entry, row(undoing(view, changes, Boolean(set?.revertedBy), out)));
    });
    return entries.length
      ? [h("ul", { class: "history" }, entries), items.length === CHANGES_LISTED && hint("These are the newest changes.")]
      : hint("No change of this offer is kept.");
  };
  return [region(view, load), out];
}
