// Uploads customers or a schema's rows from a CSV file, after a mapping of its columns and a dry run.

import { LOAD, Problem, READ, SLOW_TIMEOUT_MS, call, may, send } from "../lib/api.js";
import { firstPage } from "../lib/catalog.js";
import { suggestions } from "../lib/controls.js";
import { bullets, button, card, field, h, hint, named, notice, p, row, select, show, table } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { draftNotice, failure, output, perform, region } from "../lib/widgets.js";
import { COLUMN_TYPES } from "../studio/audience.js";
import { TYPES, decode, guessType, parse } from "./csv.js";

/** The API takes no larger body. */
const BYTES_MAX = 32 * 2 ** 20;
const FAULTS_LISTED = 20;
const PREVIEW_ROWS = 3;
const TOO_LARGE = "The file is too large for the browser. Split it, or use the command proffer import.";

/**
 * @typedef {object} Target
 * @property {string} path
 * @property {string} noun
 * @property {string} key The member that identifies a line.
 * @property {Map<string, string | undefined>} types The known members, with their types.
 * @property {boolean} isOpen True if a line may have members that are not known yet.
 * @property {(values: Record<string, unknown>) => object} line
 */

/** @type {(attributes: Api["Attribute"][]) => Target} */
const profilesTarget = (attributes) => ({
  path: "/api/v1/import/profiles",
  noun: "customer",
  key: "customerId",
  types: new Map([
    ["customerId", "text"],
    ["segments", "list"],
    ...attributes.map(({ name, types }) => /** @type {[string, string]} */ ([name, Object.keys(types)[0]])),
  ]),
  isOpen: true,
  line: ({ customerId, segments, ...others }) => ({ customerId, segments, attributes: others }),
});

/** @type {(schema: Entity) => Target} */
const rowsTarget = ({ id, fields }) => ({
  path: `/api/v1/schemas/${encodeURIComponent(id)}/rows`,
  noun: "row",
  key: fields.find((/** @type {Api["SchemaField"]} */ { isUnique }) => isUnique).name,
  types: new Map(fields.map((/** @type {Api["SchemaField"]} */ { name, dataType }) => [name, COLUMN_TYPES[dataType]])),
  isOpen: false,
  line: (values) => values,
});

/** @param {string} name */
const simplified = (name) => name.toLowerCase().replace(/[^\p{L}\d]/gu, "");

/** @typedef {{title: string, name: HTMLInputElement, type: HTMLSelectElement}} Column */

/**
 * Converts the rows by the mapping. Throws if the mapping is incomplete.
 * @type {(target: Target, columns: Column[], rows: import("./csv.js").Record[]) => {values: Record<string, unknown>[], faults: string[]}}
 */
function convert({ key }, columns, rows) {
  const used = columns
    .map(({ title, name, type }, index) => ({ title, index, name: name.value.trim(), type: /** @type {import("./csv.js").Type} */ (type.value) }))
    .filter(({ name }) => name);
  const [untyped, twice] = [used.find(({ type }) => !type), used.find(({ name }, place) => used.findIndex((other) => other.name === name) < place)];
  if (!used.some(({ name }) => name === key)) throw new Error(`Import one column as ${key}.`);
  if (untyped) throw new Error(`Choose the type of the column "${untyped.title}". Its cells can be read in two ways.`);
  if (twice) throw new Error(`Two columns are imported as ${twice.name}.`);
  /** @type {string[]} */
  const faults = [];
  const values = rows.map(({ line, cells }) =>
    Object.fromEntries(
      used.flatMap(({ title, index, name, type }) => {
        const cell = cells[index].trim();
        const value = cell ? TYPES[type][1](cell) : undefined;
        if (cell && value === undefined) faults.push(`Line ${line}, column "${title}": "${cell}" does not fit the type ${TYPES[type][0]}.`);
        return value === undefined ? [] : [[name, value]];
      }),
    ),
  );
  /** @type {Map<unknown, number>} */
  const firstLines = new Map();
  values.forEach((own, index) => {
    if (!firstLines.has(own[key])) firstLines.set(own[key], rows[index].line);
    else if (key in own) faults.push(`Line ${rows[index].line} has the same ${key} as line ${firstLines.get(own[key])}.`);
  });
  return { values, faults };
}

/** @param {string[]} faults */
const refusal = (faults) =>
  notice(
    "bad",
    h("p", { class: "lead" }, "Nothing was imported."),
    bullets(faults.slice(0, FAULTS_LISTED).map(named)),
    faults.length > FAULTS_LISTED && p(`And ${number(faults.length - FAULTS_LISTED)} more.`),
  );

/** @type {(target: Target, file: ReturnType<typeof parse>) => Child} */
function mapping(target, { header, rows }) {
  const out = output();
  const known = [...target.types.keys()];
  /** @type {Column[]} */
  const columns = header.map((title, index) => {
    const guess = known.find((own) => own === title) ?? known.find((own) => simplified(own) === simplified(title)) ?? (target.isOpen ? title : "");
    const name = h("input", { value: guess, placeholder: "Skip", "aria-label": `Import ${title} as`, autocomplete: "off" });
    const typeFor = () =>
      guessType(
        rows.map(({ cells }) => cells[index]),
        target.types.get(name.value.trim()),
      );
    const type = select("", [["", "Choose…"], ...Object.entries(TYPES).map(([word, [text]]) => /** @type {Options[0]} */ ([word, text]))], typeFor());
    name.addEventListener("input", () => target.types.has(name.value.trim()) && (type.value = typeFor()));
    suggestions(name)(known);
    return { title, name, type: Object.assign(type, { ariaLabel: `Type of ${title}` }) };
  });
  /** @type {(lines: string, dryRun: boolean) => Promise<Child>} */
  const post = (lines, dryRun) =>
    send("post", target.path, { query: { dryRun }, lines, timeoutMs: SLOW_TIMEOUT_MS }).then(
      (text) => {
        const { changeSet } = JSON.parse(text);
        return changeSet && changeSet.status !== "published" ? draftNotice(changeSet) : null;
      },
      (error) => {
        const bad = error instanceof Problem ? error.document.lines : null;
        if (!bad?.length) throw error;
        const faults = bad.flatMap(({ line, errors }) =>
          errors.map(({ pointer, detail }) => `Line ${rows[line - 1]?.line}: ${pointer.replace(/.*\//, "")} ${detail}`),
        );
        return error.document.outcome === "notApplied"
          ? refusal(faults)
          : notice("bad", h("p", { class: "lead" }, "These lines were not imported. The others were."), bullets(faults));
      },
    );
  const dryRun = async () => {
    const { values, faults } = convert(target, columns, rows);
    const lines = values.map((own) => JSON.stringify(target.line(own))).join("\n");
    if (faults.length) return refusal(faults);
    if (new Blob([lines]).size > BYTES_MAX) throw new Error(TOO_LARGE);
    const amount = count(values.length, target.noun);
    const write = async () => (await post(lines, false)) ?? notice("good", h("p", { class: "lead" }, `Imported ${amount}.`));
    const names = columns.map(({ name }) => name.value.trim()).filter(Boolean);
    const examples = values.slice(0, PREVIEW_ROWS).map((own) => names.map((name) => (name in own ? h("code", {}, JSON.stringify(own[name])) : "–")));
    return (
      (await post(lines, true)) ?? [
        notice("good", p(`The dry run found no fault in ${amount}. Nothing is imported yet.`)),
        table("The first lines, as they will be stored", names, examples),
        row(button(`Import ${amount}`, () => perform(out, write), { class: "primary" })),
      ]
    );
  };
  const example = (/** @type {number} */ index) => rows.find(({ cells }) => cells[index].trim())?.cells[index] ?? "";
  const grid = table(
    "Columns",
    ["Column", "Example", "Import as", "Type"],
    columns.map(({ title, name, type }, index) => [named(title), named(example(index)), name, type]),
  );
  // A dry run holds only for the mapping that it was made with.
  grid.addEventListener("input", () => show(out));
  return card(
    "2. Map the columns",
    grid,
    hint(
      "An empty cell leaves the stored value as it is.",
      target.isOpen && " Segments are added to those that a customer has. A column about consent becomes an attribute, not an opt-out.",
    ),
    row(button("Dry run", () => perform(out, dryRun, true))),
    out,
  );
}

/** @param {View} view */
async function page(view) {
  const [attributes, schemas] = await Promise.all([
    call("get", "/api/v1/attributes", { signal: view.signal }),
    may(READ) ? firstPage(view, "schemas") : { items: [] },
  ]);
  const into = select("into", [
    ["", "Customers"],
    ...schemas.items.map(({ id, name }) => /** @type {Options[0]} */ ([id, `Rows of the schema ${name}`])),
  ]);
  const [input, steps] = [h("input", { type: "file", accept: ".csv,.tsv,.txt" }), h("div")];
  const read = async () => {
    const [file, schema] = [input.files?.[0], schemas.items.find(({ id }) => id === into.value)];
    if (file && file.size > BYTES_MAX) throw new Error(TOO_LARGE);
    return file && mapping(schema ? rowsTarget(schema) : profilesTarget(attributes.items), parse(decode(await file.arrayBuffer())));
  };
  const onchange = async () => show(steps, await read().catch(failure));
  // Otherwise choosing the same file again, after correcting it, would send no event.
  input.addEventListener("click", () => ((input.value = ""), show(steps)));
  return [
    card(
      "1. Choose a file",
      h("div", { onchange }, row(field("Import into", into), field("CSV file", input))),
      hint("The first line has the names of the columns."),
    ),
    steps,
  ];
}

/** @type {ConsoleScreen} */
export const upload = { path: "upload", title: "Upload CSV", needs: [LOAD], render: (view) => region(view, () => page(view)) };
