// The form of one offer: basics, creatives, audience, schedule and limits.

import { findEntity, kindOf, listAll, variantsOf } from "../lib/catalog.js";
import {
  checkbox,
  choice,
  entityChoice,
  holding,
  labeled,
  momentField,
  numberInput,
  redrawable,
  suggestions,
  textInput,
  watched,
  weekdays,
} from "../lib/controls.js";
import { bullets, card, details, h, hint, link, named, p, show } from "../lib/dom.js";
import { count, timeZone } from "../lib/format.js";
import { fields, isUsual, memberField, objectFields } from "../lib/schema-form.js";
import { audienceCard, audienceSentences, countAudience, loadAudienceData, noCount, skipsRules } from "./audience.js";
import { contentCard, loadPlaces } from "./content.js";
import { membersOf } from "./draft.js";
import { earlierSet, editor, openDraft } from "./editor.js";
import { capSentence, limitSentences, scheduleSentence } from "./words.js";

/** @typedef {import("../lib/controls.js").Cursor} Cursor */
/** @typedef {import("./draft.js").Draft} Draft */

/** @type {[string, string][]} */
const PRIORITY_BANDS = [
  ["90", "Critical"],
  ["70", "High"],
  ["50", "Medium"],
  ["25", "Low"],
];
/** The members that have a place of their own on the page. All others are under "Advanced". */
const PLACED =
  "name description status category categoryId subCategoryId customFields priority businessValue revenueValue eligibility schedule frequencyCaps budget caps emergencyExcluded formerNames".split(
    " ",
  );

/** @param {string} name */
const schemaOf = (name) => kindOf("offers").schema.properties?.[name] ?? {};

/** Returns the field of one custom value. @type {(values: Cursor, definition: Api["CustomField"]) => Child} */
function customField(values, { name, label, type, required, options, formula }) {
  const [value, title] = [values.at(name), label || name];
  const help = required ? "Required before launch." : undefined;
  switch (type) {
    case "computed":
      return h(
        "div",
        { class: "field" },
        h("p", { class: "caption" }, named(title)),
        h("code", {}, formula),
        h("small", {}, "Computed for each customer. The category defines this formula."),
      );
    case "boolean":
      return checkbox(value, title);
    case "select":
      return labeled(value, title, choice(value, [["", "None"], ...options.map((option) => /** @type {Options[0]} */ ([option, option]))]), help);
    default:
      return labeled(value, title, type === "number" ? numberInput(value) : textInput(value, { type: type === "date" && "date" }), help);
  }
}

/** Returns the choice of a category, with its sub-categories and custom fields. @type {(view: View, offer: Cursor, categories: Entity[]) => Child} */
function categoryFields(view, offer, categories) {
  const values = offer.at("customFields");
  /** Also the values of fields that the chosen category lacks, in case the user switches back. */
  let typed = {};
  return redrawable((redraw) => {
    const chosen = () => categories.find(({ id }) => id === offer.at("categoryId").get());
    const switched = () => {
      typed = { ...typed, ...values.get() };
      values.set(
        Object.fromEntries(Object.entries(typed).filter(([name]) => chosen()?.customFields.some((/** @type {Json} */ own) => own.name === name))),
      );
      offer.at("subCategoryId").set(undefined);
      redraw();
    };
    const [category, sub] = [watched(offer.at("categoryId"), switched), offer.at("subCategoryId")];
    const help = categories.length ? undefined : ["Create one under ", link("Categories", "categories"), "."];
    const definitions = chosen()?.customFields ?? [];
    return [
      labeled(category, "Category", entityChoice(view, category, { kind: "categories", none: "None" }), help),
      labeled(
        sub,
        "Sub-category",
        entityChoice(view, sub, { kind: "sub-categories", none: "None", fits: ({ categoryId }) => categoryId === category.get() }),
      ),
      definitions.length > 0 &&
        holding(
          values,
          h("fieldset", {}, h("legend", {}, "Custom fields"), fields(definitions.map((/** @type {Json} */ own) => customField(values, own)))),
        ),
    ];
  });
}

/** @type {(view: View, offer: Cursor, categories: Entity[]) => HTMLElement} */
function basics(view, offer, categories) {
  const priority = numberInput(offer.at("priority"), true);
  suggestions(priority)(PRIORITY_BANDS);
  const name = labeled(offer.at("name"), "Name", textInput(offer.at("name"), { required: true }));
  name.classList.add("wide");
  return card(
    "Basics",
    fields(
      name,
      labeled(
        offer.at("description"),
        "Description",
        textInput(offer.at("description"), { rows: 2 }),
        "Notes for your team. Customers do not see them.",
      ),
      categoryFields(view, offer, categories),
    ),
    fields(
      labeled(offer.at("priority"), "Priority", priority, "0 to 100. Low 25, medium 50, high 70, critical 90."),
      labeled(offer.at("businessValue"), "Business value", numberInput(offer.at("businessValue"), true), "0 to 100. What the offer is worth to you."),
      labeled(offer.at("revenueValue"), "Revenue value", numberInput(offer.at("revenueValue")), "Expected revenue per conversion."),
    ),
  );
}

/** @param {Cursor} schedule */
function scheduleCard(schedule) {
  const window = schedule.at("timeWindow");
  const [start, end] = ["start", "end"].map((member) => {
    const tidy = () => {
      // One end of a window needs the other.
      start.required = end.required = !isUsual(window.get());
      if (!start.required) window.set(undefined);
    };
    return textInput(watched(window.at(member), tidy), { type: "time", "aria-label": member === "end" && "Hours, end" });
  });
  return card(
    "Schedule",
    fields(
      momentField(schedule.at("startDate"), "Start date", "Empty starts at launch."),
      momentField(schedule.at("endDate"), "End date", "The whole day is included, unless you give a time."),
      weekdays(schedule.at("daysOfWeek"), "Days", "Leave all empty for every day."),
      labeled(window, "Hours", h("div", { class: "pair" }, start, end), `All times are in ${timeZone()}.`),
    ),
  );
}

/** @type {(view: View, offer: Cursor) => HTMLElement} */
function limitsCard(view, offer) {
  const [perCustomer, budget] = [offer.at("frequencyCaps", "perCustomer"), offer.at("budget")];
  /** @type {(value: Cursor, title: string, isWhole: boolean, help?: string) => Child} */
  const limit = (value, title, isWhole, help) => labeled(value, title, numberInput(value, isWhole, { placeholder: "No limit" }), help);
  const rest = (variantsOf(schemaOf("budget"))[0]["x-order"] ?? []).filter(
    (name) => !["maxImpressions", "maxDailyBudget", "costPerAction"].includes(name),
  );
  const countOn = (/** @type {Cursor} */ value) => {
    const input = textInput(value, { placeholder: "impression" });
    suggestions(input)(["decision", "impression", "click", "conversion", "redemption"]);
    return labeled(value, "Count on", input, "Choose redemption to limit promotion codes.");
  };
  const more = details(
    `Pacing and other caps${offer.at("caps").get()?.length ? ` (${offer.at("caps").get().length})` : ""}`,
    objectFields({ view }, schemaOf("budget"), budget, { only: rest }),
    fields(memberField({ view, custom: { countOn }, summaries: { caps: capSentence } }, "caps", schemaOf("caps"), offer.at("caps"))),
  );

  return card(
    "Limits and budget",
    h("p", { class: "caption" }, "Impressions per customer"),
    fields(
      limit(perCustomer.at("daily"), "Per day", true),
      limit(perCustomer.at("weekly"), "Per week", true),
      limit(perCustomer.at("monthly"), "Per month", true),
    ),
    h("p", { class: "caption" }, "For all customers together"),
    holding(
      budget,
      fields(
        limit(budget.at("maxImpressions"), "Total limit", true, "Impressions in all."),
        limit(budget.at("maxDailyBudget"), "Daily budget", false, "Money per day."),
        labeled(budget.at("costPerAction"), "Cost per action", numberInput(budget.at("costPerAction")), "What the daily budget pays each time."),
      ),
    ),
    more,
  );
}

/** @type {(draft: Draft, data: import("./audience.js").Data) => Child} */
function summary(draft, data) {
  const [offer, rules, creatives] = [
    draft.main.value,
    audienceSentences(data, draft),
    draft.partsOf("creatives").filter(({ value }) => value.status === "active"),
  ];
  return [
    rules.length ? bullets(rules.map(named)) : hint("No rule restricts the audience."),
    h("h3", {}, "When"),
    p(scheduleSentence(offer.schedule)),
    h("h3", {}, "How often"),
    p(limitSentences(offer)),
    h("h3", {}, "What"),
    p(creatives.length ? `${count(creatives.length, "creative")}.` : "No creatives yet."),
  ];
}

const randomId = () => `offer_${[...crypto.getRandomValues(new Uint32Array(3))].map((part) => part.toString(36)).join("")}`;

/** @type {(view: View) => import("./editor.js").Source} */
const offerSource = (view) => ({
  kind: "offers",
  blank: () => [{ priority: 50, businessValue: 50 }, randomId()],
  async loadParts(offerId) {
    const load = async (/** @type {string} */ kind) =>
      (await listAll(view, kind, { offerId })).map((entity) => /** @type {import("./draft.js").Loaded} */ ([kind, entity]));
    return (await Promise.all(["creatives", "qualification-rules"].map(load))).flat();
  },
  owns: ({ kind, set }, { main }) =>
    [main.id, main.value.name].includes(Object(set)[kind === "creatives" ? "offerId" : "scopeId"]) && kind !== "contact-policies",
});

/**
 * Returns the size of an offer's audience after an unpublished set that changes the offer or its rules.
 * Returns nothing if the set also changes other entities, because a shared rule may be among them.
 * @type {(view: View, set: Api["StoredChangeSet"]) => Promise<Child>}
 */
export async function audienceAfter(view, set) {
  const [first] = set.changes ?? [];
  const rule =
    first?.kind === "qualification-rules" && first.id && (first.create ? membersOf(set, first) : await findEntity(view, first.kind, first.id));
  const id = set.changes?.find(({ kind }) => kind === "offers")?.id ?? (rule?.scope === "offer" && rule.scopeId);
  if (!id || (await earlierSet(view, set.after))?.changes === null) return null;
  const [draft, data] = await Promise.all([openDraft(view, offerSource(view), id, set), loadAudienceData(view)]);
  if (draft.others.length || draft.main.isRemoved) return null;
  const size = skipsRules(draft.main.value) ? p("Every customer qualifies.") : await countAudience(view, data, draft, view.signal).catch(noCount);
  return card("Audience", hint("Of ", named(draft.main.value.name), ", after this change:"), size);
}

/** Returns the form of the offer that the URL names, or of a new one. @type {(view: View, opened: (draft: Draft) => void) => Promise<HTMLElement>} */
export async function offerForm(view, opened) {
  const [categories, places, data] = await Promise.all([listAll(view, "categories"), loadPlaces(view), loadAudienceData(view)]);
  return editor(view, {
    ...offerSource(view),
    draw(draft) {
      opened(draft);
      const [offer, total, sentences] = [draft.main.cursor, h("div", { role: "status", class: "total" }), h("div", {}, summary(draft, data))];
      draft.addEventListener("change", () => show(sentences, summary(draft, data)), { signal: view.signal });
      const others = (kindOf("offers").schema["x-order"] ?? []).filter((name) => !PLACED.includes(name));
      const advanced = details(
        "Advanced: tags, fallback, mandatory and more",
        objectFields({ view }, kindOf("offers").schema, offer, { only: others }),
      );
      advanced.open = offer.at("mandatory").get() || offer.at("kind").get() === "fallback";
      return h(
        "div",
        { class: "with-aside" },
        h(
          "div",
          {},
          basics(view, offer, categories),
          contentCard(view, draft, places),
          audienceCard(view, draft, data, total),
          scheduleCard(offer.at("schedule")),
          limitsCard(view, offer),
          h("div", { class: "card" }, advanced),
        ),
        h("div", { class: "card aside" }, h("h2", {}, "Summary"), h("h3", {}, "Who"), total, sentences),
      );
    },
    buttons({ main }, { saveButton }) {
      if (main.base && main.base.status !== "draft") return saveButton("Review changes", {}, true);
      return [
        saveButton("Save as draft", { set: { status: "draft" }, isHarmless: true }),
        saveButton("Review and launch", { verb: "Launch", set: { status: "active" } }, true),
      ];
    },
  });
}
