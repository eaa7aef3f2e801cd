// The content of creatives: a form for each, with a preview.

import { firstPage, isObject, kindOf } from "../lib/catalog.js";
import { entityChoice, holding, labeled, redrawable, textInput, watched } from "../lib/controls.js";
import { button, card, debounced, details, field, h, hint, link, named, row, select, show } from "../lib/dom.js";
import { label } from "../lib/format.js";
import { fields, jsonInput, objectFields } from "../lib/schema-form.js";
import { preview } from "./preview.js";

/** @typedef {import("../lib/controls.js").Cursor} Cursor */
/** @typedef {import("./draft.js").Part} Part */

/** The members of a card that the browser client shows. @type {Record<string, string>} */
export const CARD = { title: "Headline", text: "Text", imageUrl: "Picture URL", url: "Link URL" };

/** The label and the content type of each format. @type {Record<string, [string, string]>} */
const FORMATS = { card: ["Card", "application/json"], text: ["Text", "text"], html: ["HTML", "text/html"], json: ["JSON", "application/json"] };

/** The value of a new creative's content. */
export const blankContent = () => ({ contentType: FORMATS.card[1], content: {} });

/** @param {Json} creative */
function formatOf({ content, contentType }) {
  if (isObject(content)) return Object.values(content).every((member) => typeof member === "string") ? "card" : "json";
  return content != null && typeof content !== "string" ? "json" : /html/i.test(contentType) ? "html" : "text";
}

/** Returns the fields of a creative's content, beside its preview. @param {Cursor} creative */
export function contentFields(creative) {
  const [content, shown] = [creative.at("content"), preview(creative.get())];
  const refresh = debounced(() => shown.update(creative.get()), 300);
  let format = formatOf(creative.get());
  /** What the user has typed in the other formats. @type {Record<string, Json>} */
  const earlier = {};
  const form = redrawable((redraw) => {
    const formats = select(
      "",
      Object.entries(FORMATS).map(([value, [text]]) => [value, text]),
      format,
    );
    formats.addEventListener("change", () => {
      earlier[format] = content.get();
      format = formats.value;
      content.set(earlier[format] ?? (format === "card" ? {} : format === "json" ? content.get() : undefined));
      creative.at("contentType").set(FORMATS[format][1]);
      refresh();
      redraw();
    });
    const member = (/** @type {string} */ name) => {
      const title = Object.hasOwn(CARD, name) ? CARD[name] : label(name);
      return labeled(
        content.at(name),
        title,
        textInput(content.at(name), { rows: name === "text" && 2, placeholder: /url$/i.test(name) && "https://" }),
      );
    };
    const controls =
      format === "card"
        ? [...new Set([...Object.keys(CARD), ...Object.keys(content.get() ?? {})])].map(member)
        : field("Content", format === "json" ? jsonInput(content) : textInput(content, { rows: 6, class: format === "html" && "code" }));
    return [
      labeled(creative.at("contentType"), "Format", formats),
      holding(
        content,
        h("div", { class: "stack" }, controls, h("small", {}, "Insert an attribute with a fallback like this: {{customer.firstName|there}}")),
      ),
    ];
  });
  return h(
    "div",
    { class: "beside wide", oninput: refresh },
    h("div", { class: "stack" }, form),
    h("div", {}, h("p", { class: "caption" }, "Preview"), shown.element),
  );
}

/** @type {(view: View, part: Part, places: Entity[], isOpen: boolean, removed: () => void) => HTMLElement} */
function creativeForm(view, part, places, isOpen, removed) {
  const { cursor } = part;
  const nameOf = (/** @type {string} */ member) => places.find(({ id }) => id === part.value[member])?.name;
  const place = () => [nameOf("channelId"), nameOf("placementId")].filter(Boolean).join(", ");
  part.derived = () => (part.value.name ? {} : { name: `${part.draft.main.value.name ?? "Creative"} on ${place()}` });
  const heading = h("span");
  const showHeading = () =>
    show(
      heading,
      h("b", {}, named(place() || "New creative")),
      " ",
      named(part.value.content?.title ?? part.value.name ?? ""),
      part.value.status !== "active" && ` (${part.value.status})`,
    );
  const where = redrawable((redraw) => {
    const channel = watched(cursor.at("channelId"), () => (cursor.at("placementId").set(undefined), redraw()));
    const fits = (/** @type {Entity} */ placement) => placement.channelId === part.value.channelId;
    return [
      labeled(channel, "Channel", entityChoice(view, channel, { kind: "channels" })),
      labeled(
        cursor.at("placementId"),
        "Placement",
        entityChoice(view, cursor.at("placementId"), { kind: "placements", none: "Any placement", fits }),
      ),
    ];
  });
  const custom = { name: () => labeled(cursor.at("name"), "Creative name", textInput(cursor.at("name"), { placeholder: "Automatic" })) };
  const more = objectFields({ view, custom }, kindOf("creatives").schema, cursor, { only: ["name", "status", "split", "weight"] });
  const element = details(heading, fields(where, contentFields(cursor)), details("More options", more), row(button("Remove this creative", removed)));
  element.addEventListener("change", showHeading);
  showHeading();
  return holding(cursor, Object.assign(element, { open: isOpen, className: "item" }));
}

/** Loads the channels and placements that `contentCard` needs. @param {View} view */
export const loadPlaces = async (view) =>
  (await Promise.all([firstPage(view, "channels"), firstPage(view, "placements")])).flatMap(({ items }) => items);

/**
 * Returns the section of an offer's page that edits its creatives.
 * @type {(view: View, draft: import("./draft.js").Draft, places: Entity[]) => HTMLElement}
 */
export function contentCard(view, draft, places) {
  const channels = places.filter(({ channelId, status }) => !channelId && status === "active");
  const list = redrawable((redraw) => {
    const parts = draft.partsOf("creatives");
    const add = () => {
      const unused = channels.find(({ id }) => !parts.some(({ value }) => value.channelId === id));
      redraw(
        draft.create("creatives", { offerId: draft.main.id, channelId: (unused ?? channels[0]).id, status: "active", ...blankContent() }).pointer,
      );
    };
    return [
      parts.map((part) => creativeForm(view, part, places, parts.length === 1 || part.isEdited, () => (part.remove(), redraw()))),
      parts.length === 0 && hint("Add what customers see, for each channel or placement. A placement shows only offers that have a creative for it."),
      channels.length
        ? row(button("+ Creative", add))
        : hint("First ", link("create a channel", "channels", { new: true }), ". This form keeps what you have typed."),
    ];
  });
  return card("Creatives", list);
}
