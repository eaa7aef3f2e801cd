// Lists with search, a filter and sorting.

import { button, debounced, field, h, href, select, show, table } from "./dom.js";
import { region } from "./widgets.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title A leading `#` marks a column of numbers.
 * @property {(row: Row) => Child} cell
 * @property {(row: Row) => string | number | null | undefined} [sort] The value to sort by. Without it, the column does not sort.
 */

/**
 * Returns a table that sorts by the column whose heading the user clicks. Numbers sort from the largest first.
 * @template Row
 * @param {string} caption
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows In their initial order.
 */
export function sortableTable(caption, columns, rows) {
  const element = h("div");
  /** @type {(by: number, direction: number) => HTMLElement} */
  const draw = (by, direction) => {
    const key = columns[by]?.sort ?? (() => 0);
    /** @type {(a: Row, b: Row) => number} */
    const compare = (a, b) => {
      const [x, y] = [key(a), key(b)];
      if (x == null || y == null) return Number(x == null) - Number(y == null);
      return direction * (typeof x === "number" ? x - Number(y) : x.localeCompare(String(y), "en", { numeric: true }));
    };
    const cells = rows.toSorted(compare).map((row) => columns.map(({ cell }) => cell(row)));
    show(
      element,
      table(
        caption,
        columns.map(({ title }) => title),
        cells,
      ),
    );
    element.querySelectorAll("th").forEach((heading, index) => {
      const next = index === by ? -direction : columns[index].title.startsWith("#") ? -1 : 1;
      const sort = () => draw(index, next).querySelectorAll("th")[index].querySelector("button")?.focus();
      if (columns[index].sort) show(heading, button(heading.textContent, sort, { class: "sort" }));
      if (index === by) heading.ariaSort = direction > 0 ? "ascending" : "descending";
    });
    return element;
  };
  return draw(-1, 1);
}

/**
 * Returns a list below a search box and a choice of status. Both are kept in the URL.
 * @param {View} view
 * @param {string} path
 * @param {Options} statuses The first is the default, and its value is empty.
 * @param {(filter: {text: string, status: string}, reload: () => Promise<void>) => Promise<Child>} load
 */
export function filteredList(view, path, statuses, load) {
  const text = h("input", { type: "search", value: view.params.get("text"), placeholder: "Name", autocomplete: "off" });
  const status = select("status", statuses, view.params.get("status"));
  const filter = () => ({ text: text.value.trim(), status: status.value });
  let reload = async () => {};
  const refresh = () => {
    if (view.signal.aborted) return;
    history.replaceState(null, "", href(path, filter()));
    reload();
  };
  text.addEventListener("input", debounced(refresh, 200));
  status.addEventListener("change", refresh);
  const list = region(view, (again) => ((reload = again), load(filter(), again)));
  return h("section", { class: "card" }, h("div", { class: "filters" }, field("Search", text), field("Status", status)), list);
}
