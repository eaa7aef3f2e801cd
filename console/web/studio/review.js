// The summary of a change set and the pages of its effects. A stored set itself lists only its first effects.

import { call } from "../lib/api.js";
import { PAGE_MAX } from "../lib/catalog.js";
import { button, field, h, notice, p, row, select, table } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { region } from "../lib/widgets.js";
import { describeEffects, kindTitle } from "./effects.js";

/** @typedef {Api["StoredChangeSet"]} ChangeSet */

const PAGE_SIZE = 100;

/** Returns true if the set has more effects than it lists. @param {ChangeSet} set */
export const isPaged = ({ effects, effectCount }) => effectCount > (effects?.length ?? 0);

/** @type {(view: View, set: ChangeSet, query: Query) => Promise<{items: Api["ChangeSetEffect"][], nextCursor: string | null}>} */
async function effectsPage({ signal }, { id, revision, published }, query) {
  const page = await call("get", "/api/v1/change-sets/{id}/effects", { id, query, signal });
  if (published) return page;

  // An author could otherwise show harmless pages, and then restore the content whose hash the approver sends.
  const { items } = await call("get", "/api/v1/change-sets", { query: { limit: PAGE_MAX }, signal });
  if (items.some((now) => now.id === id && now.revision !== revision))
    throw new Error("Somebody has acted on this change since you opened it. Reload the page.");
  return page;
}

/** Returns the set with all its effects, for a form. @type {(view: View, set: ChangeSet) => Promise<ChangeSet>} */
export async function withAllEffects(view, set) {
  if (!set.changes) throw new Error(`The change "${set.name}" is too large for a form. Publish or discard it first.`);
  if (!isPaged(set)) return set;

  /** @type {(cursor?: string) => Promise<Api["ChangeSetEffect"][]>} */
  const from = async (cursor) => {
    const { items, nextCursor } = await effectsPage(view, set, { limit: PAGE_MAX, cursor });
    return nextCursor ? [...items, ...(await from(nextCursor))] : items;
  };
  return { ...set, effects: await from() };
}

/** @param {ChangeSet["summary"]} summary */
export const summaryTable = (summary) =>
  table(
    "Summary",
    ["Kind", "#New", "#Edited", "#Deleted"],
    summary.map(({ kind, created, updated, deleted }) => [kindTitle(kind), number(created), number(updated), number(deleted)]),
  );

/** Returns a set's effects page by page, below a choice of their kind. @type {(view: View, set: ChangeSet) => Child} */
export function pagedEffects(view, set) {
  /** @type {Options} */
  const options = set.summary.map(({ kind }) => [kind, kindTitle(kind)]);
  const filter = select("kind", [["", "All"], ...options]);
  const top = row(field("Kind", filter));
  const first = { cursor: "", offset: 0 };
  /** The starts of the pages up to the one to show. */
  let wanted = [first];

  const pages = region(view, async (reload) => {
    const turn = async (/** @type {typeof wanted} */ starts) => {
      wanted = starts;
      await reload();
      top.scrollIntoView({ block: "nearest" });
    };
    filter.onchange = () => turn([first]);

    const starts = wanted;
    const kind = filter.value;
    const { cursor, offset } = starts[starts.length - 1];
    const { items, nextCursor } = await effectsPage(view, set, { limit: PAGE_SIZE, cursor, kind });

    const end = offset + items.length;
    const sums = set.summary.find((own) => own.kind === kind);
    const total = sums ? `${number(sums.created + sums.updated + sums.deleted)} of this kind` : number(set.effectCount);
    /** @type {(text: string, isEnabled: boolean, next: typeof wanted) => Child} */
    const step = (text, isEnabled, next) => button(text, () => turn(kind === filter.value ? next : [first]), { disabled: !isEnabled });
    const pager = () =>
      row(
        h("b", {}, `Showing ${number(offset + 1)} to ${number(end)} of ${total}`),
        step("Previous", offset > 0, starts.slice(0, -1)),
        step("Next", Boolean(nextCursor), [...starts, { cursor: nextCursor ?? "", offset: end }]),
      );
    return [pager(), describeEffects(view, items, !set.published), pager()];
  });
  return [notice("warn", p(`This change has ${count(set.effectCount, "item")}. Each page shows only a part of them.`)), top, pages];
}
