// The entities that a form edits, and the changes that the edits amount to (docs/adr/0066).

import { isObject, kindOf } from "../lib/catalog.js";
import { Cursor } from "../lib/controls.js";

/** @typedef {[kind: string, entity: Entity]} Loaded */

/** The members that the node maintains. */
export const SYSTEM_MEMBERS = [
  "id",
  "numericId",
  "lastNumericIds",
  "revision",
  "createdAt",
  "updatedAt",
  "subCategories",
  "category",
  "publishedAt",
  "decisionFlowVersion",
  "generation",
  "importedCodes",
  "revokedCodes",
];

/** An update that sends one of these members resets the others, unless it sends them too. */
const SENT_TOGETHER = [
  ["scope", "scopeId", "scopes"],
  ["ruleType", "config"],
  ["modelType", "config"],
];

/** Returns JSON text in which the order of members, and members without a value, make no difference. @param {Json} value */
const canonical = (value) =>
  JSON.stringify(value ?? "", (_, inner) =>
    isObject(inner)
      ? Object.fromEntries(
          Object.entries(inner)
            .filter(([, member]) => member != null)
            .sort(([a], [b]) => (a < b ? -1 : 1)),
        )
      : inner,
  );

/** @type {(a: Json, b: Json) => boolean} */
export const isSame = (a, b) => canonical(a) === canonical(b);

/** @type {(a: object, b: object) => string[]} */
const namesOf = (a, b) => [...new Set([...Object.keys(a), ...Object.keys(b)])];

/** Returns the JSON Merge Patch (RFC 7396) that turns `before` into `after`. @type {(before: Json, after: Json) => Json} */
function mergePatch(before, after) {
  if (!isObject(before) || !isObject(after)) return after ?? null;
  const changed = namesOf(before, after).filter((name) => !isSame(before[name], after[name]));
  return Object.fromEntries(changed.map((name) => [name, mergePatch(before[name], after[name])]));
}

/** @type {(value: Json, patch: Json) => Json} */
function applyMergePatch(value, patch) {
  if (!isObject(value) || !isObject(patch)) return patch;
  return { ...value, ...Object.fromEntries(Object.entries(patch).map(([name, member]) => [name, applyMergePatch(value[name], member)])) };
}

/** Returns true if an update merges this member with the stored value. @type {(kind: string, name: string, update: Json) => boolean} */
const isMerged = (kind, name, update) => kindOf(kind).merged.includes(name) && !update.ruleType;

/**
 * Returns the members that an update must send to turn `before` into `after`.
 * @type {(kind: string, before: Json, after: Json) => Record<string, Json>}
 */
export function updateOf(kind, before, after) {
  const names = namesOf(before, after).filter((name) => !SYSTEM_MEMBERS.includes(name) && !isSame(before[name], after[name]));
  const together = SENT_TOGETHER.filter(([first]) => names.includes(first)).flat();
  const update = Object.fromEntries([...names, ...together].map((name) => [name, after[name] ?? null]));
  for (const name of names) if (isMerged(kind, name, update)) update[name] = mergePatch(before[name], after[name]);
  return update;
}

/** Returns a copy of `value` after an update. @type {(kind: string, value: Json, update: Record<string, Json>) => Json} */
function updated(kind, value, update) {
  const members = Object.entries(update).map(([name, member]) => [
    name,
    isMerged(kind, name, update) ? applyMergePatch(value[name], member) : member,
  ]);
  return structuredClone({ ...value, ...Object.fromEntries(members) });
}

/**
 * Returns the members that a stored change sets, with ids in place of the names that an author may have given.
 * @type {(set: Api["StoredChangeSet"], change: Api["Change"]) => Json}
 */
export function membersOf({ effects }, { kind, id, set }) {
  const after = Object(effects?.find((effect) => effect.kind === kind && effect.id === id)?.after);
  const members = structuredClone(Object(set));
  const isNewCategory = effects?.some((effect) => effect.kind === "categories" && effect.id === after.categoryId && !effect.before);
  if (members.category && after.categoryId && !isNewCategory) Object.assign(members, { category: undefined, categoryId: after.categoryId });
  for (const name of Object.keys(members)) if (/Id$|^scopes$/.test(name) && after[name]) members[name] = after[name];
  return members;
}

/** Returns a merge patch with the fields of `patch` and the values of `value`. @type {(patch: Json, value: Json) => Json} */
const refilled = (patch, value) =>
  isObject(patch) && isObject(value)
    ? Object.fromEntries(Object.keys(patch).map((name) => [name, refilled(patch[name], value[name])]))
    : (value ?? null);

/** Returns true if two merge patches write to the same member. @type {(a: Json, b: Json) => boolean} */
const overlaps = (a, b) => !isObject(a) || !isObject(b) || Object.keys(a).some((name) => name in b && overlaps(a[name], b[name]));

let partCount = 0;

/** One entity of a form. */
export class Part {
  /** Identifies the part in the pointers of its fields. */
  pointer = `part-${++partCount}`;
  isRemoved = false;
  /** The stored change's fields. They are sent even if they equal the base, which a scheduled set may change. @type {Record<string, Json>} */
  claimed = {};
  /** The config that the stored change of a flow publishes. Only publishing the draft replaces it. @type {Json} */
  config = null;
  /** Returns members that follow from the others, such as the name of a rule. @type {() => object} */
  derived = () => ({});

  /**
   * @param {Draft} draft
   * @param {string} kind
   * @param {Entity | null} base The stored entity that the edits are based on; null for a new one.
   * @param {Json} value
   * @param {string} [id] A new entity has one only if other parts refer to it.
   */
  constructor(draft, kind, base, value, id = base?.id) {
    this.draft = draft;
    this.kind = kind;
    this.base = base;
    this.value = value;
    this.id = id;
  }

  get cursor() {
    return new Cursor(this);
  }

  changed() {
    this.draft.dispatchEvent(new Event("change"));
  }

  remove() {
    this.isRemoved = true;
    this.changed();
  }

  /** Returns the members to send. @param {object} [more] */
  edits(more) {
    const value = { ...this.value, ...this.derived(), ...more };
    if (!this.base) return value;

    const { merged } = kindOf(this.kind);
    const names = Object.keys(this.claimed).filter((name) => !SYSTEM_MEMBERS.includes(name));
    const kept = names.map((name) => [name, merged.includes(name) ? refilled(this.claimed[name], value[name]) : (value[name] ?? null)]);
    return updated(this.kind, Object.fromEntries(kept), updateOf(this.kind, this.base, value));
  }

  get isEdited() {
    return this.isRemoved ? this.base !== null : !this.base || Object.keys(this.edits()).length > 0;
  }

  /** @param {object} [more] @returns {Api["ChangeInput"]} */
  change(more) {
    const { kind, id, base } = this;
    if (!base) return { kind, id, create: id !== undefined, set: this.edits(more) };
    return { kind, id, revision: base.revision, ...(this.isRemoved ? { delete: true } : { set: this.edits(more) }) };
  }
}

/** The entities of one form: the main one, and those that belong to it. It sends the event `change` after each edit. */
export class Draft extends EventTarget {
  /** @type {Part[]} */
  parts = [];
  /** The unpublished change set that this draft edits. @type {Api["StoredChangeSet"] | null} */
  stored = null;
  /** The changes of that set that the form does not show. They are saved as they are. @type {Api["Change"][]} */
  others = [];
  /** True if an entity was changed after that set was saved. */
  isRebased = false;
  /** The unpublished set that the edits build on. @type {Api["StoredChangeSet"] | null} */
  earlier = null;

  get main() {
    return this.parts[0];
  }

  /** Returns the parts of a kind that are not removed. @param {string} kind */
  partsOf(kind) {
    return this.parts.filter((part) => part.kind === kind && !part.isRemoved);
  }

  /** Adds stored entities. @param {Loaded[]} entities */
  load(entities) {
    this.parts.push(...entities.map(([kind, entity]) => new Part(this, kind, entity, structuredClone(entity))));
  }

  /** Adds a new entity. @param {string} kind @param {Json} value @param {string} [id] */
  create(kind, value, id) {
    const part = new Part(this, kind, null, value, id);
    this.parts.push(part);
    part.changed();
    return part;
  }

  /**
   * Lays the changes of an unpublished set over the entities.
   * @param {Api["StoredChangeSet"]} set
   * @param {(change: Api["Change"]) => boolean} isShown Returns true for a new entity that the form can show.
   */
  resume(set, isShown) {
    this.stored = set;
    const changes = set.changes ?? [];
    for (const change of changes) {
      const part = this.parts.find(({ kind, id }) => kind === change.kind && id === (change.id ?? undefined));
      const isOnly = changes.filter(({ kind, id }) => kind === change.kind && id === change.id).length === 1;
      if (part && change.config && (isOnly || change.create)) part.config = change.config;
      if (change.create && part) continue;
      if (change.create && isOnly && !change.config && isShown(change)) this.create(change.kind, membersOf(set, change), change.id ?? undefined);
      else if (part && isOnly && !change.version && !change.force) {
        this.isRebased ||= (change.revision ?? undefined) !== part.base?.revision;
        part.claimed = membersOf(set, change);
        Object.assign(part, { isRemoved: change.delete, value: updated(part.kind, part.value, part.claimed) });
      } else this.others.push(change);
    }
  }

  /**
   * Returns the changes, each with the part that it comes from. The main part is always among them, even without edits.
   * So its revision makes two people conflict who edit different rules of one offer.
   * @param {{set?: object, publish?: boolean}} [more] Additions to the main part's change.
   * @returns {[Api["ChangeInput"], Part | null][]}
   */
  changes({ set, ...flags } = {}) {
    const kept = this.main.config && !flags.publish ? { config: this.main.config } : {};
    /** @type {[Api["ChangeInput"], Part | null][]} */
    const own = this.parts
      .filter((part) => part === this.main || part.isEdited)
      .map((part) => [part === this.main ? { ...part.change(set), ...flags, ...kept } : part.change(), part]);
    const place = (/** @type {Api["Change"]} */ change) => this.stored?.changes?.indexOf(change) ?? 0;
    const mainPlace = this.stored?.changes?.findIndex(({ id }) => id === this.main.id) ?? 0;
    /** @type {(isBefore: boolean) => [Api["ChangeInput"], null][]} */
    const others = (isBefore) => this.others.filter((change) => place(change) < mainPlace === isBefore).map((change) => [change, null]);
    return [...others(true), ...own, ...others(false)];
  }

  /** Returns what others have changed in the stored entities since they were loaded. @param {Loaded[]} current */
  effectsOfOthers(current) {
    const stored = (/** @type {Part} */ { kind, id }) => current.find(([own, entity]) => own === kind && entity.id === id)?.[1] ?? null;
    const known = this.parts.flatMap((part) => (part.base ? [{ part, kind: part.kind, before: part.base, after: stored(part) }] : []));
    const added = current.filter(([, entity]) => !known.some(({ after }) => after === entity));
    return [...known, ...added.map(([kind, after]) => ({ part: null, kind, before: null, after }))].flatMap(({ part, kind, before, after }) => {
      // An emergency exclusion is no edit that a form could overwrite.
      const update = before && after && updateOf(kind, before, after);
      const theirs = update && Object.keys(update).filter((name) => name !== "emergencyExcluded");
      if (theirs?.length === 0) return [];
      const mine = part?.edits() ?? {};
      const isShared = (/** @type {string} */ name) =>
        name in mine && (!isMerged(kind, name, { ...update, ...mine }) || overlaps(update?.[name], mine[name]));
      const isContested = Boolean(part?.isEdited) && (!theirs || Boolean(part?.isRemoved) || theirs.some(isShared));
      return [{ kind, id: (after ?? before)?.id ?? null, name: (after ?? before)?.name ?? "", before, after, isContested }];
    });
  }

  /**
   * Moves the edits onto the current entities. An edited entity that somebody has deleted becomes a new one.
   * Returns true if a value was replaced, so that the form must be drawn again.
   * @param {Loaded[]} current
   */
  rebase(current) {
    const values = this.parts.map(({ value }) => value);
    const known = this.parts.flatMap(({ base }) => (base ? [base.id] : []));
    for (const part of this.parts.filter(({ base }) => base)) {
      const base = current.find(([kind, entity]) => kind === part.kind && entity.id === part.id)?.[1];
      if (base?.revision === part.base?.revision) continue;
      if (base) {
        // A config means nothing under another type, so the user's whole test replaces the colleague's.
        const edits = part.edits();
        const together = SENT_TOGETHER.filter((names) => names.some((name) => name in edits) && !isSame(base[names[0]], part.value[names[0]])).flat();
        Object.assign(part, {
          value: updated(part.kind, base, { ...edits, ...Object.fromEntries(together.map((name) => [name, part.value[name] ?? null])) }),
          base,
        });
      } else {
        const value = Object.fromEntries(Object.entries(part.value).filter(([name]) => !SYSTEM_MEMBERS.includes(name)));
        Object.assign(part, { isRemoved: part.isRemoved || !part.isEdited, base: null, id: undefined, value });
      }
    }
    this.load(current.filter(([, entity]) => !known.includes(entity.id)));
    return this.parts.some(({ value }, index) => value !== values[index]);
  }
}
