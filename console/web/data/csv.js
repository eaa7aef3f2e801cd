// Reads CSV files (RFC 4180), and converts their cells. A cell that could mean two things is never guessed.

/** @typedef {{line: number, cells: string[]}} Record A row, with the number of the line on which it starts. */

/** Decodes a file that is UTF-8, or UTF-16 with a byte order mark. @param {ArrayBuffer} bytes */
export function decode(bytes) {
  const [first, second] = new Uint8Array(bytes);
  const encoding = first === 0xff && second === 0xfe ? "utf-16le" : first === 0xfe && second === 0xff ? "utf-16be" : "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    throw new Error('The file is not in UTF-8. Save it again as "CSV UTF-8".');
  }
}

/** Splits CSV text into its header and its rows. The delimiter is the comma, semicolon or tab that the header has most of. @param {string} text */
export function parse(text) {
  const firstLine = text
    .slice(0, 100_000)
    .replace(/"[^"]*"/g, "")
    .split(/[\r\n]/, 1)[0];
  const [delimiter] = [",", ";", "\t"].toSorted((a, b) => firstLine.split(b).length - firstLine.split(a).length);
  const cell = new RegExp(`(?:"([^"]*(?:""[^"]*)*)"|((?!")[^${delimiter}\\r\\n]*))(${delimiter}|\\r\\n?|\\n|$)`, "y");
  /** @type {Record[]} */
  const records = [];
  for (let line = 1; cell.lastIndex < text.length;) {
    /** @type {Record} */
    const record = { line, cells: [] };
    for (let end = delimiter; end === delimiter;) {
      const match = cell.exec(text);
      if (!match) throw new Error(`Line ${line} has a quote that is not closed, or text after a closing quote.`);
      record.cells.push(match[1]?.replaceAll('""', '"') ?? match[2]);
      line += match[0].match(/\r\n?|\n/g)?.length ?? 0;
      end = match[3];
    }
    if (record.cells.some((own) => own.trim())) records.push(record);
  }
  const [header, ...rows] = records;
  if (!rows.length) throw new Error("The file needs a line of column names, and at least one more line.");
  const uneven = rows.find(({ cells }) => cells.length !== header.cells.length);
  if (uneven) throw new Error(`Line ${uneven.line} has ${uneven.cells.length} cells, but there are ${header.cells.length} column names.`);
  return { header: header.cells.map((name) => name.trim()), rows };
}

/** @type {(group: string, decimal: string) => (cell: string) => number | undefined} */
function numberReader(group, decimal) {
  const pattern = new RegExp(`^-?(\\d+|[1-9]\\d{0,2}([${group}]\\d{3})+)([${decimal}]\\d+)?$`);
  return (cell) => {
    const value = pattern.test(cell) ? Number(cell.replaceAll(group, "").replace(decimal, ".")) : NaN;
    return Math.abs(value) <= Number.MAX_SAFE_INTEGER ? value : undefined;
  };
}

/** @type {(pattern: RegExp) => (cell: string) => string | undefined} */
const dateReader = (pattern) => (cell) => {
  const { year, month, day, rest = "" } = pattern.exec(cell)?.groups ?? {};
  const date = year && `${year}-${month.padStart(2, "0")}-${day.padStart(2, "0")}`;
  return date && new Date(date).toJSON()?.startsWith(date) ? date + rest.replace(" ", "T") : undefined;
};

/** Each type has a label, and a function that returns a cell's value, or undefined if the cell is not of that type. */
export const TYPES = /** @satisfies {{[type: string]: [string, (cell: string) => unknown]}} */ ({
  text: ["Text", (cell) => cell],
  number: ["Number, as 1,234.5", numberReader(",", ".")],
  commaNumber: ["Number, as 1.234,5", numberReader(".", ",")],
  boolean: ["Yes or no", (cell) => (/^(true|yes|y|1)$/i.test(cell) ? true : /^(false|no|n|0)$/i.test(cell) ? false : undefined)],
  date: [
    "Date, as 2027-12-31",
    dateReader(/^(?<year>\d{4})-(?<month>\d\d)-(?<day>\d\d)(?<rest>[T ]([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)?)?$/),
  ],
  dayFirst: ["Date, as 31/12/2027", dateReader(/^(?<day>\d\d?)[./](?<month>\d\d?)[./](?<year>\d{4})$/)],
  monthFirst: ["Date, as 12/31/2027", dateReader(/^(?<month>\d\d?)\/(?<day>\d\d?)\/(?<year>\d{4})$/)],
  list: [
    "List, as a|b",
    (cell) =>
      cell
        .split("|")
        .map((item) => item.trim())
        .filter(Boolean),
  ],
});

/** @typedef {keyof typeof TYPES} Type */

/**
 * Returns the type that all filled cells of a column have. Returns "" if two types fit and give different values, as for `5.000` or `03/04/2027`.
 * @param {string[]} cells
 * @param {string} [stored] The type that the attribute already has: `text`, `number`, `boolean`, `date` or `list`.
 * @returns {Type | ""}
 */
export function guessType(cells, stored) {
  const filled = [...new Set(cells.map((cell) => cell.trim()))].filter(Boolean);
  if (stored === "text" || stored === "list" || stored === "boolean") return stored;
  // "NO" is also Norway.
  if (filled.length === 1 && /^(no|n|y)$/i.test(filled[0])) return "";
  /** @type {Type[][]} */
  const families = [["date", "dayFirst", "monthFirst"]];
  // A leading zero or many digits mark a code, such as a postal code.
  if (stored === "number" || !filled.some((cell) => /^-?0\d|\d{16}/.test(cell))) families.push(["number", "commaNumber"]);
  for (const family of filled.length ? [...families, /** @type {Type[]} */ (["boolean"])] : []) {
    const [type, other] = family.filter((own) => filled.every((cell) => TYPES[own][1](cell) !== undefined));
    if (type) return other && filled.some((cell) => TYPES[type][1](cell) !== TYPES[other][1](cell)) ? "" : type;
  }
  return stored === "number" || stored === "date" ? stored : "text";
}
