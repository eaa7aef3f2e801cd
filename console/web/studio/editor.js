// The frame of every form that edits the catalog. It saves through a change set, detects conflicts, and keeps unsaved input.

import { DRAFT, Problem, WRITE, call, hasStatus, may } from "../lib/api.js";
import { getEntity, kindOf } from "../lib/catalog.js";
import { checkFields, showFaults } from "../lib/controls.js";
import { ask, button, go, h, hint, link, named, notice, p, row, show } from "../lib/dom.js";
import { capitalized, count } from "../lib/format.js";
import { failure, flash, output, perform, roleHint } from "../lib/widgets.js";
import { Draft, membersOf } from "./draft.js";
import { changesCodes, describeEffects } from "./effects.js";
import { withAllEffects } from "./review.js";

/** @typedef {import("./draft.js").Loaded} Loaded */

/** Writes wait until every node has them, so the next page shows them behind a load balancer too. */
export const EVERYWHERE = { wait: "all" };
const NAME_CHARS_MAX = 255;

/** The drafts with input that is not saved, by the URL fragment of their form. @type {Map<string, Draft>} */
const unsaved = new Map();
addEventListener("beforeunload", (event) => unsaved.size > 0 && event.preventDefault());

/** Asks before unsaved input is dropped. Resolves to true if none is left. */
export async function mayDropDrafts() {
  const forms = [...unsaved].map(([fragment, { main }]) => p(h("a", { href: fragment }, main.value.name || `New ${kindOf(main.kind).noun}`)));
  if (forms.length && !(await ask("Discard and sign out", p("These pages have unsaved changes:"), forms))) return false;
  unsaved.clear();
  return true;
}

/** Returns true if the user can publish a change set that nobody has approved. */
const mayPublishAlone = async () => may(WRITE) && !(await call("get", "/api/v1/settings")).requireApproval;

/** @type {(name: string, changes: Api["ChangeInput"][]) => Api["NewChangeSet"]} */
const newSet = (name, changes) => ({ name: [...name].slice(0, NAME_CHARS_MAX).join("").trim(), changes });

/** Removes the ids from a message of the API, which has the names too. @param {string} message */
export const withoutIds = (message) => capitalized(message.replace(/" \([\w-]+\)/g, '"'));

/**
 * Asks whether to force a refused call, and resolves to the places of the accepted changes. Throws an error that `flag` does not resolve.
 * @type {(title: string, error: unknown, flag?: string) => Promise<number[] | null>}
 */
export async function askToForce(title, error, flag = "force") {
  if (!(error instanceof Problem)) throw error;
  const faults = error.document.errors ?? [];
  if (!faults.length || !faults.every(({ pointer }) => pointer.endsWith(`/${flag}`))) throw error;

  const messages = [error.message, ...faults.slice(1).map(({ detail }) => detail)];
  const reasons = messages.map((message) => p(withoutIds(message.replace(/;[^;]*$/, "."))));
  return (await ask(title, reasons)) ? faults.map(({ pointer }) => Number(pointer.split("/")[2])) : null;
}

/**
 * Resolves to the changes with `force` on the refused deletions, or to null if the user declines.
 * @type {(changes: Api["ChangeInput"][], error: unknown) => Promise<Api["ChangeInput"][] | null>}
 */
export async function withForce(changes, error) {
  if (!changes.some((change) => change.delete && !change.force)) throw error;
  const places = await askToForce("Delete anyway", error);
  return places && changes.map((change, place) => (places.includes(place) ? { ...change, force: true } : change));
}

/**
 * Sends a set. If that would restart counts, asks, and sends it again with `restart`.
 * @type {(set: Api["NewChangeSet"], send: (set: Api["NewChangeSet"]) => Promise<Child>) => Promise<Child>}
 */
const sendOrRestart = (set, send) =>
  send(set).catch(async (error) => {
    const places = await askToForce("Restart the count", error, "restart");
    if (!places) return false;

    const changes = structuredClone(set.changes);
    for (const place of places) Object(changes[place].set).restart = true;
    return sendOrRestart({ ...set, changes }, send);
  });

/**
 * Opens the review page of a stored set. With `done`, it first tries to publish the set, and then calls `done` instead.
 * @type {(set: Api["StoredChangeSet"], done?: () => void) => Promise<void>}
 */
async function publishOrReview({ id, hash, warnings }, done) {
  try {
    if (done && (await mayPublishAlone())) {
      await call("post", "/api/v1/change-sets/{id}/publish", { id, query: EVERYWHERE, body: { hash } });
      flash(
        notice(
          "good",
          p("Saved. ", link("View or undo the change", "changes", { id })),
          warnings?.map((warning) => p(capitalized(warning))),
        ),
      );
      return done();
    }
  } catch (error) {
    flash(failure(error));
  }
  go("changes", { id });
}

/**
 * Stores changes as a set, and opens its review page. See `publishOrReview` for `done`.
 * @type {(name: string, changes: Api["ChangeInput"][], done?: () => void) => Promise<null>}
 */
export async function propose(name, changes, done) {
  try {
    await sendOrRestart(newSet(name, changes), async (body) => {
      await publishOrReview(await call("post", "/api/v1/change-sets", { query: EVERYWHERE, body }), done);
      return null;
    });
  } catch (error) {
    const forced = await withForce(changes, error);
    if (forced) return propose(name, forced);
  }
  return null;
}

/**
 * Returns a button that proposes one change of a stored entity, such as a pause.
 * @type {(verb: string, kind: string, entity: {id?: string, name: string}, change: Omit<Api["ChangeInput"], "kind">, out: HTMLElement, text?: string) => Child}
 */
export const proposeButton = (verb, kind, { id, name }, change, out, text = verb) =>
  may(DRAFT) &&
  button(text, () =>
    perform(out, async () => {
      if (unsaved.has(location.hash)) throw new Error("This page has unsaved changes. Save or discard them first.");
      return propose(`${verb} ${name}`, [{ kind, id, ...change }]);
    }),
  );

/**
 * @typedef {object} Saving
 * @property {string} [verb] Starts the name of the change set.
 * @property {boolean} [isHarmless] The changes cannot alter a decision, so they are published without review if the user may do so.
 * @property {object} [set] More members for the main entity.
 * @property {boolean} [publish] Publishes a flow's draft.
 */

/**
 * @typedef {object} Tools
 * @property {(text: string, saving: Saving, isPrimary?: boolean) => HTMLElement} saveButton
 * @property {() => Promise<boolean>} validate Runs the node's checks, and marks the faults at their fields.
 */

/**
 * @typedef {object} Source The entities of a form.
 * @property {string} kind The kind of the main entity.
 * @property {() => [value: Json, id?: string]} blank Returns a new main entity.
 * @property {(id: string) => Promise<Loaded[]>} [loadParts] Loads the entities that belong to the main one.
 * @property {(change: Api["Change"], draft: Draft) => boolean} [owns] Returns true if a change creates such an entity.
 */

/** @typedef {Source & Record<"draw" | "buttons", (draft: Draft, tools: Tools) => Child>} Form */

/**
 * Returns the set that a follow-up names in `after`, unless that set is published or gone.
 * @type {(view: View, id: string | null) => Promise<Api["StoredChangeSet"] | null>}
 */
export async function earlierSet({ signal }, id) {
  if (!id) return null;
  const set = await call("get", "/api/v1/change-sets/{id}", { id, signal }).catch((error) => (hasStatus(error, 404) ? null : Promise.reject(error)));
  return set?.published ? null : set;
}

/**
 * Loads a form's entities as the `earlier` set leaves them. They keep their live revisions, so a new one has none.
 * @type {(view: View, source: Source, id: string | null, earlier: Api["StoredChangeSet"] | null) => Promise<Loaded[]>}
 */
async function loadEntities(view, { kind, loadParts }, id, earlier) {
  const effects = (earlier && (await withAllEffects(view, earlier)).effects) ?? [];
  /** @type {Loaded[]} */
  const created = effects.filter(({ before }) => !before).map((effect) => [effect.kind, { ...Object(effect.after), id: effect.id }]);
  const main = created.find(([own, entity]) => own === kind && entity.id === id)?.[1] ?? (await getEntity(view, kind, id ?? ""));
  const newParts = created.filter(
    ([own, { offerId, scopeId }]) => (own === "creatives" && offerId === main.id) || (own === "qualification-rules" && scopeId === main.id),
  );

  /** @type {Loaded[]} */
  const loaded = [[kind, main], ...(loadParts ? [...(await loadParts(main.id)), ...newParts] : [])];
  return loaded.flatMap(([own, entity]) => {
    const effect = effects.find((effect) => effect.kind === own && (effect.id ?? undefined) === entity.id);
    return effect && !effect.after ? [] : [/** @type {Loaded} */ ([own, { ...entity, ...Object(effect?.after) }])];
  });
}

/**
 * Returns the entities of a form, as they would be after the unpublished `set`. Without an `id`, the main entity is a new one.
 * @type {(view: View, source: Source, id: string | null, set: Api["StoredChangeSet"] | null) => Promise<Draft>}
 */
export async function openDraft(view, source, id, set) {
  const [draft, { kind, blank, owns }] = [new Draft(), source];
  if (set?.published) throw new Error("This change is already published.");

  // Saving replaces all changes of the set, so the form must hold them all.
  set &&= await withAllEffects(view, set);
  if (set?.effects?.some(changesCodes))
    throw new Error("A form cannot edit a change that imports or revokes codes. Discard the change, and send the codes again.");

  draft.earlier = await earlierSet(view, set ? set.after : view.params.get("after"));
  const creation = set?.changes?.find((change) => change.create && change.kind === kind && change.id === id);
  if (set && creation) draft.create(kind, membersOf(set, creation), id ?? undefined);
  else if (id || kind === "settings") draft.load(await loadEntities(view, source, id, draft.earlier));
  else draft.create(kind, ...blank());
  if (set) draft.resume(set, (change) => owns?.(change, draft) ?? false);
  return draft;
}

/**
 * Returns the form of the entity that the URL's `id` names, or of a new one. `change` in the URL names an unpublished set to continue,
 * and `after` one to build on.
 * @param {View} view
 * @param {Form} form
 */
export async function editor(view, form) {
  const [{ kind }, fragment, id, setId] = [form, location.hash, view.params.get("id"), view.params.get("change")];
  const storedSet = async () => (setId ? call("get", "/api/v1/change-sets/{id}", { id: setId, signal: view.signal }) : null);
  const draft = unsaved.get(fragment) ?? (await openDraft(view, form, id, await storedSet()));
  const [body, out, state] = [h("fieldset", { class: "contents", disabled: !may(DRAFT) }), output(), h("span", { class: "soft" })];
  const element = h("form", { novalidate: true, onsubmit: (/** @type {Event} */ event) => event.preventDefault() });
  const showState = () => show(state, unsaved.has(fragment) && ["Unsaved changes ", button("Discard", discard, { class: "link" })]);
  const discard = async () => {
    if (!(await ask("Discard changes", p("What you have typed on this page will be lost.")))) return;
    unsaved.delete(fragment);
    dispatchEvent(new Event("hashchange"));
  };
  const noteEdit = () => {
    if (draft.stored || draft.parts.some((part) => part.isEdited)) unsaved.set(fragment, draft);
    else unsaved.delete(fragment);
    showState();
  };
  draft.addEventListener("change", noteEdit, { signal: view.signal });

  /** Returns a notice if somebody else has changed the entities. Otherwise brings their revisions up to date. */
  const conflict = async () => {
    draft.earlier &&= await earlierSet(view, draft.earlier.id);
    const current = draft.main.base ? await loadEntities(view, form, id, draft.earlier) : [];
    const effects = draft.effectsOfOthers(current);
    if (!effects.length) return void (draft.rebase(current) && draw());
    const merge = () => {
      draft.rebase(current);
      draw();
      show(out, notice("", p("The form now has both sets of changes. Check it, and save again.")));
    };
    const contested = effects
      .filter(({ isContested }) => isContested)
      .map(({ name }) => p("You have both changed the same part of ", h("b", {}, named(name)), ". Your version would replace theirs."));
    const lead = h("p", { class: "lead" }, `Somebody else has changed this ${kindOf(kind).noun}. Nothing was saved.`);
    return notice(
      "warn",
      lead,
      describeEffects(view, effects),
      contested,
      row(button("Apply my changes on top", merge), button("Discard my changes", discard)),
    );
  };

  /**
   * Sends the changes, and shows a refusal at its fields.
   * @type {(saving: Saving, send: (set: Api["NewChangeSet"]) => Promise<Child>) => Promise<Child>}
   */
  const submit = async ({ verb, set, publish }, send) => {
    const refused = (/** @type {number} */ faults) =>
      notice("bad", p(`Nothing was saved. Correct the ${faults === 1 ? "marked field" : count(faults, "marked field")}.`));
    if (!checkFields(element)) return refused(element.querySelectorAll(".error").length);
    const found = await conflict();
    if (found) return found;
    const changes = draft.changes({ set, publish });
    const name = `${verb ?? (draft.main.base ? "Edit" : "Create")} ${draft.main.value.name ?? kindOf(kind).noun}`;
    try {
      return await send({
        ...newSet(
          name,
          changes.map(([change]) => change),
        ),
        after: draft.earlier?.id,
      });
    } catch (error) {
      if (hasStatus(error, 412))
        throw new Error(
          "Somebody else has edited, approved or scheduled this change meanwhile. Nothing was saved. Open the change in another tab to compare.",
        );
      if (!(error instanceof Problem)) throw error;
      const raced = hasStatus(error, 409) && (await conflict());
      const faults = (error.document.errors ?? []).map((fault) => {
        const [, index, rest] = /^\/changes\/(\d+)(?:\/set)?(.*)$/s.exec(fault.pointer) ?? [];
        return { detail: fault.detail, pointer: `${changes[Number(index)]?.[1]?.pointer}${rest}` };
      });
      return raced || (faults.length && !showFaults(element, faults).length ? refused(faults.length) : Promise.reject(error));
    }
  };

  /** @param {Saving} saving */
  const save = async (saving) => {
    const { stored } = draft;
    const isUnchanged = !stored && !saving.set && !saving.publish && !draft.parts.some((part) => part.isEdited);
    if (isUnchanged && checkFields(element)) return notice("", p("There are no changes to save."));
    const store = async (/** @type {Api["NewChangeSet"]} */ edits) => {
      const set = stored
        ? await call("put", "/api/v1/change-sets/{id}", {
            id: stored.id,
            query: EVERYWHERE,
            headers: { "If-Match": `"${stored.revision}"` },
            body: { changes: edits.changes },
          })
        : await call("post", "/api/v1/change-sets", { query: EVERYWHERE, body: edits });
      unsaved.delete(fragment);
      await publishOrReview(set, saving.isHarmless && !stored && !draft.earlier ? () => go(kind, { id: set.changes?.[0].id }) : undefined);
      return null;
    };
    return submit(saving, (edits) => {
      // Input that is typed from now on would not be saved.
      body.disabled = true;
      return sendOrRestart(edits, store).finally(() => (body.disabled = false));
    });
  };

  /** @type {Tools} */
  const tools = {
    saveButton: (text, saving, isPrimary) => button(text, () => perform(out, () => save(saving)), { class: isPrimary && "primary" }),
    async validate() {
      const result = await submit({}, (body) => call("post", "/api/v1/change-sets", { query: { dryRun: true }, body }).then(() => null)).catch(
        failure,
      );
      show(out, result);
      return !result;
    },
  };
  const buttons = h("div", { class: "actions" });
  const draw = () => {
    show(body, form.draw(draft, tools));
    show(buttons, roleHint("Editing", [DRAFT]) ?? form.buttons(draft, tools));
  };
  draw();
  showState();
  return show(
    element,
    draft.stored && resumedNote(draft),
    draft.earlier && followUpNote(draft.earlier),
    body,
    h("div", { class: "savebar" }, out, row(state, buttons)),
  );
}

/** @param {Api["StoredChangeSet"]} earlier */
const followUpNote = ({ id, name }) =>
  notice("", p("This form shows the values after ", link(named(name), "changes", { id }), ". Your change can be published only after that one."));

/** @param {Draft} draft */
function resumedNote({ stored, others, isRebased }) {
  return notice(
    isRebased ? "warn" : "",
    p("You are editing the unpublished change ", link(named(stored?.name ?? ""), "changes", { id: stored?.id }), "."),
    (stored?.approved || stored?.publishAt) && p("Saving cancels its approval and suspends its schedule."),
    isRebased &&
      p("Somebody has published other edits since it was saved. The form shows this change on top of theirs, so check the next page carefully."),
    others.length > 0 && hint(`It has ${count(others.length, "more change")}, which this form leaves as they are.`),
  );
}
