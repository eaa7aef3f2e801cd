// Form controls that edit a JSON value in place, and show each error at its field. A control writes only when the user changes it.

import { PAGE_MAX, firstPage, listPage } from "./catalog.js";
import { CONTROLS, debounced, field, freshId, h, named, removeButton, row, select, show } from "./dom.js";
import { WEEKDAYS, WHOLE_PATTERN, capitalized, localMoment, parseNumber } from "./format.js";

/** A member of a JSON document, at any depth. Setting it creates the objects that lead to it. */
export class Cursor {
  /**
   * @param {{value: Json, pointer: string, changed(): void}} root
   * @param {(string | number)[]} path
   */
  constructor(root, path = []) {
    this.root = root;
    this.path = path;
  }

  /** @param {...(string | number)} names */
  at(...names) {
    return new Cursor(this.root, [...this.path, ...names]);
  }

  /** @returns {Json} */
  get() {
    return this.path.reduce((value, name) => (value != null && Object.hasOwn(value, name) ? value[name] : undefined), this.root.value) ?? undefined;
  }

  /** @param {Json} value */
  set(value) {
    const name = this.path.at(-1);
    if (name === undefined) this.root.value = value;
    else {
      const parent = new Cursor(this.root, this.path.slice(0, -1));
      if (parent.get() === undefined && value !== undefined) parent.set({});
      if (value !== undefined || typeof name === "number") parent.get()[name] = value;
      else delete parent.get()?.[name];
    }
    this.root.changed();
  }

  get pointer() {
    return [this.root.pointer, ...this.path].join("/");
  }
}

/** Marks the element that shows the errors of a value. @type {<E extends HTMLElement>(binding: Binding, element: E) => E} */
export function holding(binding, element) {
  element.dataset.pointer = binding.pointer;
  return element;
}

/**
 * Returns a control with its label, and a place for its errors.
 * @type {(binding: Binding, title: string, control: HTMLElement, help?: Child) => HTMLElement}
 */
export const labeled = (binding, title, control, help) => holding(binding, field(title, control, help));

/** Returns a group of fields. @type {(binding: Binding, title: Child, ...children: Child[]) => HTMLElement} */
export const group = (binding, title, ...children) => holding(binding, h("fieldset", {}, h("legend", {}, title), children));

/** @type {(binding: Binding, attributes?: Record<string, unknown>) => HTMLInputElement | HTMLTextAreaElement} */
export function textInput(binding, attributes = {}) {
  const text = String(binding.get() ?? "");
  // An input would drop the line breaks.
  const control = h(attributes.rows || text.includes("\n") ? "textarea" : "input", { autocomplete: "off", ...attributes });
  control.value = text;
  control.addEventListener("input", () => binding.set(control.value || undefined));
  return control;
}

const NUMBER = new RegExp(`^-?${WHOLE_PATTERN}?(\\.[0-9]+)?$`);

/**
 * Reads a number as `number` of format.js prints it. Returns the reason as text if the input is no such number.
 * `5.000` means 5,000 in many countries, so it is refused.
 * @type {(text: string, isWhole?: boolean) => number | string}
 */
export function readNumber(text, isWhole) {
  if (!NUMBER.test(text) || !/\d/.test(text)) return `Enter a number such as ${isWhole ? "5000 or 5,000" : "1,250.5"}.`;
  if (isWhole && text.includes(".")) return "Enter a whole number such as 5000 or 5,000.";
  if (/^-?[1-9]\d{0,2}\.\d{3}$/.test(text)) return `Enter ${text.replace(".", "")} for thousands, or ${text}0 for a decimal number.`;
  return Math.abs(parseNumber(text)) > Number.MAX_SAFE_INTEGER ? "This number is too large." : parseNumber(text);
}

/** Returns a number as text that `readNumber` reads back. @param {unknown} value */
const numberText = (value) => (typeof value === "number" ? String(value).replace(/^-?[1-9]\d{0,2}\.\d{3}$/, "$&0") : String(value ?? ""));

/**
 * Returns a field for a number. Text that is no number is kept as it is, and marked.
 * @type {(binding: Binding, isWhole?: boolean, attributes?: object) => HTMLInputElement}
 */
export function numberInput(binding, isWhole, attributes) {
  const control = h("input", { value: numberText(binding.get()), inputmode: isWhole ? "numeric" : "decimal", autocomplete: "off", ...attributes });
  const read = () => {
    const result = control.value.trim() ? readNumber(control.value.trim(), isWhole) : undefined;
    control.setCustomValidity(typeof result === "string" ? result : "");
    return typeof result === "string" ? control.value : result;
  };
  if (typeof binding.get() === "string") read();
  control.addEventListener("input", () => binding.set(read()));
  return control;
}

/**
 * Returns a choice of words. The option with an empty value unsets the member.
 * @type {(binding: Binding, options: Options, fallback?: string) => HTMLSelectElement}
 */
export function choice(binding, options, fallback = "") {
  const control = select("", options, binding.get() ?? fallback);
  control.addEventListener("change", () => binding.set(control.value || undefined));
  return control;
}

/** Returns a binding that also calls `then` after each write. @type {(binding: Binding, then: () => void) => Binding} */
export const watched = (binding, then) => ({
  pointer: binding.pointer,
  get: () => binding.get(),
  set(value) {
    binding.set(value);
    then();
  },
});

/**
 * Returns a binding that converts the values of another.
 * @type {(binding: Binding, read: (stored: Json) => Json, write: (typed: Json) => Json) => Binding}
 */
export const converted = (binding, read, write) => ({
  pointer: binding.pointer,
  get: () => read(binding.get()),
  set: (value) => binding.set(write(value)),
});

/** @type {(binding: Binding, title: string, help?: Child, fallback?: boolean) => HTMLElement} */
export function checkbox(binding, title, help, fallback = false) {
  const control = h("input", { type: "checkbox", checked: binding.get() ?? fallback, onchange: () => binding.set(control.checked) });
  const element = labeled(binding, title, control, help);
  element.classList.add("check");
  return element;
}

/**
 * Returns a checkbox for each possible item of a list.
 * @type {(binding: Binding, title: string, options: [Json, string][], help?: Child) => HTMLElement}
 */
export function checkboxes(binding, title, options, help) {
  const box = (/** @type {[Json, string]} */ [value, text]) => {
    const others = () => (binding.get() ?? []).filter((/** @type {Json} */ item) => item !== value);
    const control = h("input", { type: "checkbox", checked: binding.get()?.includes(value) });
    control.addEventListener("change", () => binding.set(control.checked ? [...others(), value] : others()));
    return h("label", {}, control, " ", text);
  };
  const element = group(binding, title, row(options.map(box)), help && h("small", {}, help));
  element.classList.add("plain");
  return element;
}

/** @type {(binding: Binding, title: string, help?: Child) => HTMLElement} */
export const weekdays = (binding, title, help) =>
  checkboxes(
    binding,
    title,
    [1, 2, 3, 4, 5, 6, 0].map((day) => [day, WEEKDAYS[day].slice(0, 3)]),
    help,
  );

/** Adds suggestions to a text field, and returns the function that replaces them. @param {HTMLElement} control */
export function suggestions(control) {
  const list = h("datalist", { id: freshId() });
  control.setAttribute("list", list.id);
  control.append(list);
  return (/** @type {(string | [value: string, text: string])[]} */ values) =>
    void show(
      list,
      values.map((entry) => (Array.isArray(entry) ? h("option", { value: entry[0] }, entry[1]) : h("option", { value: entry }))),
    );
}

/**
 * Returns a field for a list of texts or numbers. Enter or a comma ends an item. Text that is still being typed counts too.
 * @param {Binding} binding
 * @param {{isNumeric?: boolean, isRequired?: boolean, hints?: () => Promise<string[]>}} options
 */
export function tokens(binding, { isNumeric, isRequired, hints } = {}) {
  /** @type {Json[]} */
  let values = [...(binding.get() ?? [])];
  /** @type {string[]} */
  let known = [];
  const [input, chips] = [h("input", { autocomplete: "off" }), h("span")];
  const typed = () => {
    const text = input.value.trim();
    const parts = known.includes(text)
      ? [text]
      : text
          .split(",")
          .map((part) => part.trim())
          .filter(Boolean);
    if (!isNumeric) return parts;
    const numbers = parts.map((part) => readNumber(part));
    const ambiguity = /\d,\d/.test(text) && `Enter ${text.replace(/,(?=\d)/g, "")} for one number, or ${text.replace(/,(?=\d)/g, ", ")} for several.`;
    input.setCustomValidity(ambiguity || (numbers.find((number) => typeof number === "string") ?? ""));
    return input.validity.customError ? [] : numbers;
  };
  const store = () => binding.set([...new Set([...values, ...typed()])]);
  const draw = () => {
    const remove = (/** @type {Json} */ value) => {
      values = values.filter((other) => other !== value);
      draw();
      store();
      input.focus();
    };
    input.required = Boolean(isRequired) && !values.length;
    input.placeholder = values.length ? "" : "One or more, with commas";
    show(
      chips,
      values.map((value) =>
        h(
          "span",
          { class: "chip" },
          named(String(value)),
          removeButton(String(value), () => remove(value)),
        ),
      ),
    );
  };
  const commit = () => {
    if (!input.value || input.validity.customError) return;
    values = [...new Set([...values, ...typed()])];
    input.value = "";
    draw();
  };
  input.addEventListener("input", (event) => {
    store();
    const isPicked = !(event instanceof InputEvent) || event.inputType === "insertReplacementText";
    if (isPicked || (!isNumeric && input.value.endsWith(","))) commit();
  });
  input.addEventListener("keydown", (event) => event.key === "Enter" && (event.preventDefault(), commit()));
  if (hints) {
    const suggest = suggestions(input);
    input.addEventListener("focus", async () => suggest((known = await hints())));
  }
  draw();
  return h("div", { class: "tokens" }, chips, input);
}

/**
 * Returns fields for a date with an optional time of day, in the tenant's time zone.
 * @type {(binding: Binding, title: string, help?: Child) => HTMLElement}
 */
export function momentField(binding, title, help) {
  const local = localMoment(binding.get() ?? "");
  if (binding.get() && !local.date) return labeled(binding, title, textInput(binding), help);
  const date = h("input", { type: "date", value: local.date, max: "9999-12-31" });
  const time = h("input", { type: "time", value: local.time, "aria-label": `${title}, time of day` });
  const oninput = () => {
    date.required = Boolean(time.value);
    binding.set(date.value ? date.value + (time.value && `T${time.value}${time.value === local.time ? local.seconds : ":00"}`) : undefined);
  };
  return labeled(binding, title, h("div", { class: "pair", oninput }, date, time), help);
}

/**
 * Returns a choice of entities. With more than a page of them, it becomes a search by name.
 * @param {View} view
 * @param {Binding} binding
 * @param {{kind: string, by?: string, none?: string, fits?: (entity: Entity) => boolean}} options `none` names the empty choice. Without it, a choice is required.
 */
export function entityChoice(view, binding, { kind, by = "id", none, fits = () => true }) {
  const control = Object.assign(choice(binding, [["", none ?? "Choose…"]]), { required: none === undefined, ariaBusy: "true" });
  const fill = async () => {
    const { items, nextCursor } = await firstPage(view, kind);
    if (nextCursor) return control.replaceWith(entitySearch(view, binding, kind, by, control));
    const current = binding.get() ?? "";
    const shown = items.filter((entity) => entity[by] === current || (entity.status !== "archived" && fits(entity)));
    const options = shown.toSorted((a, b) => a.name.localeCompare(b.name)).map((entity) => /** @type {Options[0]} */ ([entity[by], entity.name]));
    show(control, [...select("", [["", none ?? "Choose…"], ...options], current).options]).value = current;
  };
  fill()
    .catch(() => control.append(h("option", { disabled: true }, "The choices did not load")))
    .finally(() => control.removeAttribute("aria-busy"));
  return control;
}

/** @type {(view: View, binding: Binding, kind: string, by: string, replaced: HTMLSelectElement) => HTMLElement} */
function entitySearch(view, binding, kind, by, { id, required }) {
  const control = textInput(binding, { id, required, placeholder: `Search among more than ${PAGE_MAX}` });
  const suggest = suggestions(control);
  const search = async () =>
    suggest((await listPage(view, kind, { text: control.value, limit: 20 })).items.map((entity) => [entity[by], entity.name]));
  control.addEventListener(
    "input",
    debounced(() => search().catch(() => {}), 200),
  );
  return control;
}

/**
 * Returns a region that can draw itself again, after its structure has changed. The focus stays in its place,
 * or moves to the first control of the value with the pointer that `redraw` gets.
 * @param {(redraw: (pointer?: string) => void) => Child} draw
 */
export function redrawable(draw) {
  const element = h("div", { class: "contents" });
  const focusable = () => [...element.querySelectorAll(`${CONTROLS}, button, summary`)];
  const redraw = (/** @type {string | undefined} */ pointer) => {
    const place = focusable().findIndex((control) => control === document.activeElement);
    show(element, draw(redraw));
    const target = pointer ? holderOf(element, pointer)?.querySelector(CONTROLS) : place >= 0 && (focusable()[place] ?? focusable().at(-1));
    if (target instanceof HTMLElement) target.focus();
  };
  return show(element, draw(redraw));
}

/** Returns the innermost element that holds a value, or a value around it. @type {(root: Element, pointer: string) => HTMLElement | undefined} */
function holderOf(root, pointer) {
  const holders = /** @type {HTMLElement[]} */ ([...root.querySelectorAll("[data-pointer]")]);
  const around = holders.filter(({ dataset }) => `${pointer}/`.startsWith(`${dataset.pointer}/`));
  return around.toSorted((a, b) => String(a.dataset.pointer).length - String(b.dataset.pointer).length).at(-1);
}

/** @type {(holder: Element, message: string) => void} */
function mark(holder, message) {
  const error = h("p", { class: "error", id: freshId() }, capitalized(message));
  const control = holder.matches(".field") ? holder.querySelector(CONTROLS) : null;
  holder.append(error);
  control?.setAttribute("aria-invalid", "true");
  control?.setAttribute("aria-describedby", `${error.id} ${control.id}-help`);
  holder.addEventListener("input", () => clearErrors(holder), { once: true });
  for (let outer = holder.closest("details"); outer; outer = outer.parentElement?.closest("details") ?? null) outer.open = true;
}

/** @param {Element} root */
function clearErrors(root) {
  root.querySelectorAll(".error").forEach((error) => error.remove());
  root.querySelectorAll("[aria-invalid]").forEach((control) => control.removeAttribute("aria-invalid"));
}

/** @param {Element} root */
function focusFirstError(root) {
  const holder = root.querySelector(".error")?.parentElement;
  /** @type {HTMLElement | null | undefined} */ (holder?.querySelector(CONTROLS))?.focus({ preventScroll: true });
  holder?.scrollIntoView({ block: "center" });
}

/** Marks the fields whose input cannot be sent. Returns true if there is none. @param {HTMLFormElement} form */
export function checkFields(form) {
  clearErrors(form);
  const invalid = /** @type {HTMLInputElement[]} */ ([...form.querySelectorAll(CONTROLS)]).filter((control) => !control.checkValidity());
  for (const control of invalid) {
    const { valueMissing, badInput } = control.validity;
    mark(control.closest(".field") ?? form, valueMissing && !badInput ? "This field is required." : control.validationMessage);
  }
  focusFirstError(form);
  return !invalid.length;
}

/**
 * Shows the API's faults at their fields, and returns those that have no field.
 * @template {{pointer: string, detail: string}} Fault
 * @param {HTMLElement} form
 * @param {Fault[]} faults
 */
export function showFaults(form, faults) {
  const homeless = faults.filter(({ pointer, detail }) => {
    const holder = holderOf(form, pointer);
    const member = holder && !holder.matches(".field") && /\/([a-z]\w*)$/i.exec(pointer.slice(holder.dataset.pointer?.length))?.[1];
    if (holder) mark(holder, member ? `${member}: ${detail}` : detail);
    return !holder;
  });
  focusFirstError(form);
  return homeless;
}
