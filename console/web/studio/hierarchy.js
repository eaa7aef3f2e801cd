// The business hierarchy: categories with their custom fields, and sub-categories.

import { DRAFT, READ, may } from "../lib/api.js";
import { getEntity, kindOf, listAll } from "../lib/catalog.js";
import { checkbox, choice, labeled, redrawable, textInput, tokens, watched } from "../lib/controls.js";
import { button, card, empty, h, hint, href, link, linkButton, named, row, show } from "../lib/dom.js";
import { icon } from "../lib/icons.js";
import { fields, itemList, objectFields, wordOptions } from "../lib/schema-form.js";
import { output, region } from "../lib/widgets.js";
import { editor } from "./editor.js";
import { newButton, saveButtons, showHeading } from "./entities.js";
import { statusBadge } from "./words.js";

/** @typedef {import("../lib/controls.js").Cursor} Cursor */

const ICONS = ["tag", "gift", "banknotes", "card", "cart", "star", "shield", "home"];
const COLORS = ["blue", "green", "amber", "red", "purple", "teal", "gray"];

/** @param {Entity[]} entities */
const inOrder = (entities) => entities.toSorted((a, b) => a.ordinal - b.ordinal);

/** @type {(view: View, all: Entity[]) => HTMLElement} */
function tree(view, all) {
  /** @type {(kind: string, entity: Entity, mark?: Child) => Child} */
  const item = (kind, entity, mark) =>
    h(
      "a",
      { href: href(kind, { id: entity.id }), "aria-current": entity.id === view.params.get("id") && "true" },
      mark,
      named(entity.name),
      entity.status !== "active" && statusBadge(entity),
    );
  const branch = (/** @type {Entity} */ category) =>
    h(
      "li",
      {},
      item("categories", category, h("span", { class: "swatch", "data-color": category.color }, icon(category.icon))),
      h(
        "ul",
        {},
        inOrder(category.subCategories).map((sub) => h("li", {}, item("sub-categories", sub))),
      ),
    );
  return h("nav", { class: "card tree", "aria-label": "Categories" }, h("ul", {}, inOrder(all).map(branch)));
}

/** Returns the fields that define one custom field. @type {(definition: Cursor, validate: () => Promise<boolean>) => Child} */
const definitionFields = (definition, validate) =>
  redrawable((redraw) => {
    const [type, formula, outputType, options] = ["type", "formula", "outputType", "options"].map((name) => definition.at(name));
    const switched = () => {
      if (type.get() !== "computed") formula.set(undefined);
      if (type.get() !== "select") options.set(undefined);
      if (type.get() === "computed") definition.at("required").set(undefined);
      outputType.set(type.get() === "computed" ? "number" : undefined);
      redraw();
    };
    const verdict = h("span", { role: "status", class: "good-text" });
    const check = async () => show(verdict, (await validate()) && "The formula is valid.");
    const input = textInput(formula, { rows: 2, required: true, class: "code", oninput: () => show(verdict) });
    return fields(
      labeled(definition.at("name"), "Field name", textInput(definition.at("name"), { required: true }), "Letters, digits and _, as in base_rate."),
      labeled(definition.at("label"), "Label", textInput(definition.at("label"))),
      labeled(type, "Type", choice(watched(type, switched), wordOptions(["text", "number", "select", "boolean", "date", "computed"]))),
      type.get() === "select" && labeled(options, "Options", tokens(options, { isRequired: true }), "Separate them with commas."),
      type.get() === "computed"
        ? [
            labeled(
              formula,
              "Formula",
              input,
              "It can read other fields by name, customer.… and attributes.…, as in base_rate * (1 - customer.loyalty_score * 0.01).",
            ),
            labeled(outputType, "Output type", choice(outputType, wordOptions(["number", "text"]))),
            h("div", { class: "wide" }, row(button("Validate", check), verdict)),
          ]
        : checkbox(definition.at("required"), "Required"),
    );
  });

/** @type {(view: View, out: HTMLElement) => import("./editor.js").Form} */
const categoryForm = (view, out) => ({
  kind: "categories",
  blank: () => [{}],
  buttons: saveButtons,
  draw({ main }, { validate }) {
    showHeading(view, main, out);
    /** @type {import("../lib/schema-form.js").FormContext["custom"]} */
    const custom = {
      icon: (value) => labeled(value, "Icon", choice(value, [["", "None"], ...wordOptions(ICONS)])),
      color: (value) => labeled(value, "Color", choice(value, wordOptions(COLORS), "blue")),
    };
    const list = { title: "Fields of every offer in this category", noun: "Field", blank: () => ({ type: "text" }) };
    const subs = inOrder(main.base?.subCategories ?? []).map((sub) => link(named(sub.name), "sub-categories", { id: sub.id }));
    return [
      card(
        "Details",
        objectFields({ view, custom }, kindOf("categories").schema, main.cursor, { only: ["name", "icon", "color", "ordinal", "description"] }),
      ),
      card(
        "Custom fields",
        itemList(main.cursor.at("customFields"), list, (definition) => definitionFields(definition, validate)),
      ),
      main.base &&
        card(
          "Sub-categories",
          row(subs.length ? subs : hint("None yet.")),
          may(DRAFT) && row(linkButton("+ Sub-Category", "sub-categories", { new: true, category: main.id })),
        ),
    ];
  },
});

/** @type {(view: View, out: HTMLElement, parent: Entity | null) => import("./editor.js").Form} */
const subCategoryForm = (view, out, parent) => ({
  kind: "sub-categories",
  blank: () => [{ categoryId: parent?.id }],
  buttons: saveButtons,
  draw({ main }) {
    showHeading(view, main, out);
    const title = parent ? ["Sub-category of ", named(parent.name)] : "Details";
    return card(title, objectFields({ view }, kindOf("sub-categories").schema, main.cursor, { only: ["name", "ordinal", "description"] }));
  },
});

/** Shows the tree beside a form. @type {(view: View, form: (out: HTMLElement) => Promise<import("./editor.js").Form> | null) => Child} */
function page(view, form) {
  const out = output();
  const load = async () => {
    const [all, opened] = await Promise.all([listAll(view, "categories"), form(out)]);
    const purpose = hint("A category groups offers, defines their custom fields, and can have rules and reports of its own.");
    const content = opened
      ? await editor(view, opened)
      : h("div", { class: "card" }, empty(all.length ? "Choose a category" : "No category yet", purpose));
    return all.length ? h("div", { class: "with-tree" }, tree(view, all), content) : content;
  };
  return [out, region(view, load)];
}

/** @type {ConsoleScreen} */
export const categories = {
  path: "categories",
  title: "Categories",
  needs: [READ],
  render(view) {
    if (view.params.has("id") || view.params.has("new")) return page(view, async (out) => categoryForm(view, out));
    view.actions(newButton("categories"));
    return page(view, () => null);
  },
};

/** @type {ConsoleScreen} */
export const subCategories = {
  path: "sub-categories",
  title: "Sub-category",
  needs: [READ],
  render: (view) =>
    page(view, async (out) => {
      const parent = view.params.get("category");
      return subCategoryForm(view, out, parent ? await getEntity(view, "categories", parent) : null);
    }),
};
