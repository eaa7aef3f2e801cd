// Change sets: the inbox of approvers, and the page on which a change is reviewed and published.

import { ALL_CUSTOMERS, APPROVE, DRAFT, READ, SLOW_TIMEOUT_MS, WRITE, call, isCaller, may, send } from "../lib/api.js";
import { PAGE_MAX, kinds } from "../lib/catalog.js";
import { ask, badge, bullets, button, card, empty, facts, field, go, h, hint, link, linkButton, named, notice, p, row } from "../lib/dom.js";
import { all, count, person, time, timeZone } from "../lib/format.js";
import { filteredList, sortableTable } from "../lib/list.js";
import { flash, output, perform, region } from "../lib/widgets.js";
import { EVERYWHERE, askToForce, withForce, withoutIds } from "./editor.js";
import { changesCodes, describeEffects } from "./effects.js";
import { impactCards, spentLimits } from "./impact.js";
import { audienceAfter } from "./offer-form.js";
import { isPaged, pagedEffects, summaryTable } from "./review.js";
import { unusedFlows } from "./routing.js";

/** @typedef {Api["StoredChangeSet"]} ChangeSet */

/** @type {Record<ChangeSet["status"], [import("../lib/dom.js").Tone, string]>} */
const STATUSES = {
  inReview: ["warn", "Waiting for approval"],
  draft: ["", "Not published"],
  approved: ["info", "Approved, not live"],
  scheduled: ["info", "Scheduled"],
  suspended: ["bad", "Suspended"],
  published: ["good", "Published"],
  reverted: ["", "Undone"],
};

/** @param {ChangeSet} set */
const statusBadge = ({ status, rejected }) => (rejected && status === "draft" ? badge("bad", "Rejected") : badge(...STATUSES[status]));

/** Returns the problem that keeps a set from being published. A suspension alone does not. @param {ChangeSet} set */
const conflictOf = ({ problem, suspension }) => (problem === suspension ? null : problem);

/** @type {(caption: string, sets: ChangeSet[]) => HTMLElement} */
export const changeTable = (caption, sets) =>
  sortableTable(
    caption,
    [
      { title: "Change", sort: ({ name }) => name, cell: ({ id, name }) => link(named(name), "changes", { id }) },
      { title: "Status", sort: ({ status }) => status, cell: statusBadge },
      { title: "Author", sort: ({ authors }) => authors[0], cell: ({ authors }) => named(all(authors.map(person))) },
      { title: "Last action", sort: ({ updatedAt }) => updatedAt, cell: ({ updatedAt }) => h("time", {}, time(updatedAt)) },
    ],
    sets,
  );

/**
 * Returns the sets that wait for somebody: for an approver, or for an editor to publish them.
 * @type {(signal: AbortSignal) => Promise<ChangeSet[]>}
 */
export async function waitingChanges(signal) {
  const list = (/** @type {string} */ status) => call("get", "/api/v1/change-sets", { query: { status, limit: PAGE_MAX }, signal });
  const pages = await Promise.all(["inReview", "approved"].map(list));
  return pages.flatMap(({ items }) => items);
}

/** Names the newest sets that are not live yet, because their new offers are in no list. @param {View} view */
export async function unpublishedNote({ signal }) {
  const sets = (await call("get", "/api/v1/change-sets", { signal })).items.filter(({ published }) => !published);
  const links = sets.slice(0, 3).map(({ id, name }, index) => [index > 0 && ", ", link(named(name), "changes", { id })]);
  return (
    sets.length > 0 &&
    hint(
      sets.length === 1 ? "Unpublished change set: " : "Unpublished change sets: ",
      links,
      sets.length > links.length && [", and ", link("more", "changes")],
    )
  );
}

/**
 * Shows the page again once somebody has acted on the set. New content never appears unasked, where a click could approve it.
 * @type {(view: View, shown: ChangeSet) => Child}
 */
function watch(view, shown) {
  const load = async () => {
    const { items } = await call("get", "/api/v1/change-sets", { signal: view.signal });
    const { hash, revision } = items.find(({ id }) => id === shown.id) ?? shown;
    const reload = () => dispatchEvent(new Event("hashchange"));
    if (hash !== shown.hash)
      return notice("warn", p("Somebody has edited this change since you opened it. ", button("Show the new version", reload, { class: "link" })));
    if (revision > shown.revision && !view.signal.aborted && !document.querySelector("dialog")) reload();
    return null;
  };
  return region(view, load, 5_000);
}

/** @param {View} view */
function changeList(view) {
  const list = (/** @type {string} */ status) => call("get", "/api/v1/change-sets", { query: { status, limit: PAGE_MAX }, signal: view.signal });
  const inbox = async () => {
    const items = await waitingChanges(view.signal);
    return items.length ? changeTable("Changes that are waiting", items) : hint("Nothing is waiting to be approved or published.");
  };
  const statuses = Object.entries(STATUSES).map(([status, [, text]]) => /** @type {Options[0]} */ ([status, text]));
  return [
    card("Approval inbox", region(view, inbox, 15_000)),
    filteredList(view, "changes", [["", "All"], ...statuses], async ({ text, status }) => {
      const sets = (await list(status)).items.filter(({ name }) => name.toLowerCase().includes(text.toLowerCase()));
      return sets.length
        ? changeTable("All changes", sets)
        : empty("No changes", hint("Each edit in the Studio appears here, where you can review, schedule or undo it."));
    }),
  ];
}

/** Asks, and then reverts a published set. @type {(view: View, set: ChangeSet) => Promise<Child>} */
export async function undo(view, set) {
  if (set.revertedBy) return notice("", p("This change was already undone. ", link("View the undo", "changes", { id: set.revertedBy })));
  const { requireApproval } = await call("get", "/api/v1/settings");
  const inverted = (set.effects ?? []).map((effect) => ({ ...effect, before: effect.after, after: effect.before, restarts: [] }));
  const summary = set.summary.map((sums) => ({ ...sums, created: sums.deleted, deleted: sums.created }));
  const question = [
    p("This reverses all of ", h("b", {}, named(set.name)), requireApproval ? ", once somebody has approved the undo." : "."),
    summary.some(({ deleted }) => deleted) && hint("What the change has created is deleted. If it may be in use, it is paused instead."),
    isPaged(set) ? summaryTable(summary) : describeEffects(view, inverted),
  ];
  if (!(await ask("Undo this change", question))) return false;

  const revert = (/** @type {Query} */ query) => call("post", "/api/v1/change-sets/{id}/revert", { id: set.id, query, timeoutMs: SLOW_TIMEOUT_MS });
  const inverse = await revert(EVERYWHERE).catch(async (error) => {
    const isAccepted = await askToForce("Undo anyway", error, "restart");
    return isAccepted ? revert({ ...EVERYWHERE, restart: true }) : null;
  });
  if (!inverse) return false;

  flash(inverse.published ? notice("good", p("The change is undone.")) : notice("warn", p("Nothing is undone yet: the undo needs an approval too.")));
  go("changes", { id: inverse.id });
  return null;
}

/**
 * Returns the buttons that the user's roles and the set's status allow.
 * @type {(view: View, set: ChangeSet, needsApproval: boolean, out: HTMLElement) => Child}
 */
function buttons(view, set, needsApproval, out) {
  const { id, hash, status, approved, suspension } = set;
  const problem = conflictOf(set);
  const hasSchedule = status === "scheduled" || Boolean(suspension);
  /** Saves the set with `force` on a refused deletion. It then needs another review. @param {unknown} error */
  const force = async (error) => {
    const changes = await withForce(set.changes ?? [], error);
    if (!changes) return;
    await call("put", "/api/v1/change-sets/{id}", { id, query: EVERYWHERE, body: { changes }, headers: { "If-Match": `"${set.revision}"` } });
    flash(notice("warn", p("Nothing is deleted yet. Review the change again.")));
  };
  /** Makes a button for an action on the set. `prepare` returns the action's body, or null to cancel. */
  const act = (
    /** @type {string} */ text,
    /** @type {string} */ verb,
    /** @type {() => Promise<object | null> | object} */ prepare,
    isPrimary = false,
  ) => {
    const run = async () => {
      const body = await prepare();
      if (!body) return false;
      await send(verb ? "post" : "delete", `/api/v1/change-sets/{id}${verb}`, {
        id,
        query: EVERYWHERE,
        body: Object.keys(body).length ? body : undefined,
        timeoutMs: SLOW_TIMEOUT_MS,
      }).catch(force);
      go("changes", verb ? { id } : {});
      return null;
    };
    return button(text, () => perform(out, run), { class: isPrimary && "primary" });
  };
  if (set.published) return status === "published" && set.revertible && may(WRITE) && button("Undo", () => perform(out, () => undo(view, set)));

  const isAuthor = set.authors.some(isCaller);
  const [mayEdit, mayPublish] = [may(WRITE) || (may(DRAFT) && isAuthor), may(WRITE) && !problem && (!needsApproval || approved !== null)];
  const mayJudge = may(APPROVE) && !isAuthor && !approved;
  const main =
    !set.effects?.some(changesCodes) && set.changes?.find(({ kind, delete: isDeletion, version }) => kinds.has(kind) && !isDeletion && !version);
  const schedule = async () => {
    const answer = await ask(
      "Schedule",
      field("Publish on", h("input", { name: "at", type: "datetime-local", required: true }), `In ${timeZone()}.`),
    );
    return answer && { hash, at: `${answer.at}:00` };
  };
  const approve = async () => {
    if (!isPaged(set)) return { hash };
    const scope = p(`You approve all ${count(set.effectCount, "item")}, including those on pages that you have not opened.`);
    return (await ask("Approve all", scope, summaryTable(set.summary))) && { hash };
  };
  return [
    mayEdit &&
      !hasSchedule &&
      act("Discard", "", () => ask("Discard this change", p("The change will be deleted. Nothing that is live is affected."))),
    mayEdit && main && linkButton("Edit", main.kind, { id: main.id, change: id }),
    may(DRAFT) &&
      main &&
      !problem &&
      ["approved", "scheduled"].includes(status) &&
      linkButton("Add a follow-up change", main.kind, { id: main.id, after: id }),
    may(APPROVE) &&
      !isAuthor &&
      status !== "draft" &&
      act("Reject", "/reject", () => ask("Reject", field("Comment for the author", h("textarea", { name: "comment", rows: 3 })))),
    mayEdit && !problem && !approved && ["draft", "suspended"].includes(status) && act("Ask for approval", "/submit", () => ({}), !mayPublish),
    hasSchedule && may(WRITE) && act("Cancel the schedule", "/unschedule", () => ({})),
    mayPublish && status !== "scheduled" && act("Schedule", "/publish", schedule),
    mayJudge && !problem && status !== "scheduled" && act("Approve", "/approve", approve, status === "inReview" || !mayPublish),
    mayPublish && act("Publish now", "/publish", () => ({ hash }), !(mayJudge && status === "inReview")),
  ];
}

/** Says where a set stands, and what happens next. @type {(set: ChangeSet, needsApproval: boolean) => Child} */
function standing({ status, rejected, comment, publishAt, problem, suspension, published, revertedBy, authors }, needsApproval) {
  if (problem)
    return notice(
      "bad",
      h("p", { class: "lead" }, suspension ? "The schedule of this change is suspended." : "This change cannot be published as it is."),
      p(withoutIds(problem)),
      rejected && comment && p("Comment: ", h("q", {}, named(comment))),
      status === "inReview" && p("Waiting for approval."),
      p(
        suspension || publishAt ? "Correct it if needed and schedule it again, or cancel the schedule." : "Edit it and save it again, or discard it.",
      ),
    );
  if (revertedBy) return notice("", p("This change was undone. ", link("View the undo", "changes", { id: revertedBy })));
  if (published) return notice("good", p(`Published on ${time(published.at)}.`));
  if (publishAt) return notice("", p(`This change will be published on ${time(publishAt)} (${timeZone()}).`));
  if (rejected) return notice("bad", p(named(person(rejected.by)), " has rejected this change", comment ? [": ", h("q", {}, named(comment))] : "."));
  if (status === "approved")
    return notice("", p("Approved, but not live yet. ", may(WRITE) ? "Publish it now, or schedule it." : "An editor can now publish it."));
  if (status === "inReview")
    return notice(
      "warn",
      p(
        "Waiting for approval. ",
        authors.some(isCaller) ? "Somebody else must approve it. Send them the link to this page." : "The change is not live yet.",
      ),
    );
  return notice(
    "",
    p("This change is not live yet. Check it below", needsApproval || !may(WRITE) ? ", and then ask for approval." : ", and then publish it."),
  );
}

/** @param {ChangeSet} set */
function timeline({ authors, createdAt, approved, published, reverts, after }) {
  /** @type {(title: string, event: Api["ChangeSetEvent"] | null) => [Child, Child][]} */
  const entry = (title, event) => (event ? [[title, [h("bdi", { title: event.by }, person(event.by)), `, ${time(event.at)}`]]] : []);
  return [
    facts([
      ["Drafted by", [h("bdi", { title: authors.join("; ") }, all(authors.map(person))), `, ${time(createdAt)}`]],
      ...entry("Approved by", approved),
      ...entry("Published by", published),
    ]),
    after && p(link("View the change that this one follows", "changes", { id: after })),
    reverts && p(link("View the change that this one undoes", "changes", { id: reverts })),
  ];
}

/** Describes a set that lists all its effects. @type {(view: View, effects: Api["ChangeSetEffect"][], isPending: boolean) => Child} */
function listedEffects(view, effects, isPending) {
  const described = describeEffects(view, effects, isPending);
  const stored = effects.filter(
    ({ after, before, kind }) => after && (before || !isPending) && (kind === "offers" || (effects.length === 1 && kinds.has(kind))),
  );
  return [
    described.some(Boolean) ? described : hint("No value changes."),
    row(stored.map(({ kind, id, name }) => link(["Open ", named(name || kind)], kind, { id }))),
  ];
}

/** @type {(view: View, id: string) => Promise<Child>} */
async function changePage(view, id) {
  const { signal } = view;
  const [set, { requireApproval }] = await Promise.all([
    call("get", "/api/v1/change-sets/{id}", { id, signal, timeoutMs: SLOW_TIMEOUT_MS }),
    call("get", "/api/v1/settings", { signal }),
  ]);
  const effects = set.effects ?? [];
  const isListed = !isPaged(set);
  const out = output();
  view.name(set.name, statusBadge(set));
  view.actions(buttons(view, set, requireApproval, out));
  return [
    out,
    standing(set, requireApproval),
    isListed && !conflictOf(set) && region(view, () => unusedFlows(view, set)),
    !set.published &&
      requireApproval &&
      effects.some(({ kind, after }) => kind === "offers" && Object(after).status === "paused") &&
      hint("To stop an offer without waiting for approval, use Emergency Exclude on its page."),
    !set.published && [
      watch(view, set),
      isListed ? region(view, () => spentLimits(view, set)) : hint("A change of this size is not checked for used-up limits or unused flows."),
    ],
    !set.published && set.warnings?.length
      ? notice("warn", h("p", { class: "lead" }, "Check before publishing"), bullets(set.warnings.map(withoutIds)))
      : null,
    card(
      "What changes",
      set.effectCount > 1 && summaryTable(set.summary),
      isListed ? listedEffects(view, effects, !set.published) : pagedEffects(view, set),
    ),
    !set.published &&
      !conflictOf(set) &&
      !effects.some(changesCodes) && [isListed && may(ALL_CUSTOMERS) && region(view, () => audienceAfter(view, set)), impactCards(view, set)],
    card("Activity", timeline(set)),
  ];
}

/** @type {ConsoleScreen} */
export const changes = {
  path: "changes",
  title: "Changes",
  needs: [READ],
  render(view) {
    const id = view.params.get("id");
    return id ? region(view, () => changePage(view, id)) : changeList(view);
  },
};
