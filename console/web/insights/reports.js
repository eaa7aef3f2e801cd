// Reports: exact sums by day, offer or channel, beside those of the previous period.

import { READ, call, send } from "../lib/api.js";
import { cached, entityLink } from "../lib/catalog.js";
import { barTicks, chart, middleOf } from "../lib/charts.js";
import { button, card, details, empty, field, form, go, h, hint, link, named, notice, p, row, show, table, valuesOf } from "../lib/dom.js";
import { all, day, number, percent, plusDays, timeZone, today } from "../lib/format.js";
import { sortableTable } from "../lib/list.js";
import { offerField, output, perform, region } from "../lib/widgets.js";

/** @typedef {{from: string, to: string, offerId?: string}} Period */
/** @typedef {Partial<Api["ReportRow"]>} Row */
/** @typedef {"proposed" | "impressions" | "clicks" | "conversions" | "redemptions" | "revenue" | "spend" | "clickRate"} Measure */

/** @type {Record<Measure, string>} */
const MEASURES = {
  proposed: "Proposed",
  impressions: "Impressions",
  clicks: "Clicks",
  clickRate: "Click rate",
  conversions: "Conversions",
  redemptions: "Redemptions",
  revenue: "Revenue",
  spend: "Spend",
};
/** @type {Measure[]} */
const HEADLINE = ["impressions", "clicks", "clickRate", "conversions", "redemptions", "revenue"];
/** The title of each group, and the members of a row that have its name and its id. @type {Record<string, [string, keyof Row, keyof Row]>} */
const GROUPS = {
  day: ["Day", "day", "day"],
  offer: ["Offer", "offerName", "offerId"],
  channel: ["Channel", "channel", "channelId"],
  category: ["Category", "categoryName", "categoryId"],
  creative: ["Creative", "creativeName", "creativeId"],
  placement: ["Placement", "placement", "placementId"],
  source: ["Source", "source", "source"],
};
/** @type {Record<string, string>} */
const SOURCES = { server: "Servers", token: "Signed-in pages", anonymous: "Anonymous pages" };
const ROWS_SHOWN = 500;
const DAYS_MAX = 460;

/** @param {Period} period */
const lengthOf = ({ from, to }) => (Date.parse(to) - Date.parse(from)) / 86_400_000 + 1;

/** Returns the period of the same length that ends the day before. @type {(period: Period) => Period} */
const previousOf = (period) => ({ ...period, from: plusDays(period.from, -lengthOf(period)), to: plusDays(period.from, -1) });

/** @type {(days: number) => Period} */
export const lastDays = (days) => ({ from: plusDays(today(), 1 - days), to: today() });

/**
 * The last report that was asked for. A node runs only a few bulk calls at a time, so a page asks for one report after another.
 * @type {Promise<unknown>}
 */
let queue = Promise.resolve();

/** Returns the reports of a period and of the one before. @type {(view: View, period: Period, groupBy: string) => Promise<Api["OfferReport"][]>} */
function bothPeriods({ signal }, period, groupBy) {
  const report = (/** @type {Period} */ query) => call("get", "/api/v1/reports", { query: { ...query, groupBy }, signal });
  const both = queue.then(async () => [await report(period), await report(previousOf(period))]);
  queue = both.catch(() => {});
  return both;
}

/** Returns a measure over some rows. @type {(rows: Row[], measure: Measure) => number} */
function total(rows, measure) {
  if (measure === "clickRate") return total(rows, "clicks") / (total(rows, "impressions") || 1);
  return rows.reduce((sum, row) => sum + (row[measure] ?? 0), 0);
}

/** Leaves out the measures that these rows do not use. @type {(measures: Measure[], rows: Row[]) => Measure[]} */
const inUse = (measures, rows) => measures.filter((measure) => !["spend", "redemptions"].includes(measure) || total(rows, measure));

/** @type {(measure: Measure, value: number) => string} */
const formatted = (measure, value) => (measure === "clickRate" ? percent(value) : number(value));

/** Returns the text that follows the title of an amount of money, such as ` (EUR)`. @param {View} view */
export async function currencySuffix(view) {
  const { reportingCurrency } = await cached(view, "settings", () => call("get", "/api/v1/settings", { signal: view.signal }));
  return reportingCurrency ? ` (${reportingCurrency})` : "";
}

/** @type {(measure: Measure, currency: string) => string} */
const measureTitle = (measure, currency) => MEASURES[measure] + (measure === "revenue" ? currency : "");

/** Returns the change against the previous period. @type {(now: number, before: number) => Child} */
function trend(now, before) {
  if (!before) return h("span", { class: "trend" }, "–");
  const change = Math.round((100 * (now - before)) / Math.abs(before));
  return h(
    "span",
    { class: `trend ${change > 0 ? "good" : change < 0 ? "bad" : ""}` },
    `${change > 0 ? "+" : change < 0 ? "−" : ""}${number(Math.abs(change))}%`,
  );
}

/** @param {Api["ReportRow"][]} rows */
function ignoredNote(rows) {
  const sum = rows.flatMap((row) => Object.values(row.ignoredValue)).reduce((sum, value) => sum + value, 0);
  return sum > 0 && notice("warn", p(`The revenue leaves out ${number(sum)} that pages reported beyond a limit. The CSV file names the limit.`));
}

/** @param {Api["OfferReport"]} report */
const caveats = ({ items, notes, droppedDays, incompleteDays, keptFrom }) => [
  notes.map((note) => notice("warn", p(note))),
  ignoredNote(items),
  droppedDays.length > 0 && notice("", p(`An admin has dropped some records of ${all(droppedDays.map((date) => day(date)))}.`)),
  incompleteDays.length > 0 &&
    notice("warn", p(`Records may be missing on ${all(incompleteDays.map((date) => day(date)))}, because a server was down.`)),
  keptFrom && notice("warn", p(`Results are kept from ${day(keptFrom)} on.`)),
];

/**
 * Returns the totals of a period as tiles, and a chart by day of the tile that the user chooses.
 * @type {(view: View, period: Period) => Promise<Child>}
 */
export async function overview(view, period) {
  if (!(lengthOf(period) >= 1 && lengthOf(period) <= DAYS_MAX))
    throw new Error(`Choose a first day that is not after the last one, and at most ${DAYS_MAX} days.`);
  const [[now, before], currency] = await Promise.all([bothPeriods(view, period, "day"), currencySuffix(view)]);
  const titleOf = (/** @type {Measure} */ measure) => measureTitle(measure, currency);
  const days = Array.from({ length: lengthOf(period) }, (_, index) => plusDays(period.from, index));
  /** @type {(report: Api["OfferReport"], date: string, measure: Measure) => number} */
  const valueOn = ({ items }, date, measure) =>
    total(
      items.filter((item) => item.day === date),
      measure,
    );
  const element = h("div");
  /** @type {(chosen: Measure) => HTMLElement} */
  const draw = (chosen) => {
    const tile = (/** @type {Measure} */ measure, /** @type {number} */ index) =>
      button(
        [
          h("span", { class: "soft" }, titleOf(measure)),
          h("b", {}, formatted(measure, total(now.items, measure))),
          trend(total(now.items, measure), total(before.items, measure)),
        ],
        () => draw(measure).querySelectorAll("button")[index].focus(),
        { "aria-pressed": String(measure === chosen) },
      );
    const values = days.map((date) => [valueOn(now, date, chosen), valueOn(before, plusDays(date, -days.length), chosen)]);
    /** @type {(side: number) => import("../lib/charts.js").Series["points"]} */
    const points = (side) =>
      values.map((pair, index) => [
        middleOf(index, days.length),
        pair[side] * (chosen === "clickRate" ? 100 : 1),
        `${day(days[index])}: ${formatted(chosen, pair[side])}`,
      ]);
    return show(
      element,
      h("div", { class: "tiles" }, inUse(HEADLINE, now.items).map(tile)),
      chart(
        `${titleOf(chosen)} by day`,
        chosen === "clickRate" ? "Click rate in %" : `${titleOf(chosen)} per day`,
        barTicks(days.map((date) => day(date, true))),
        [
          { name: "This period", kind: "bars", points: points(0) },
          { name: "Previous period", kind: "previous", points: points(1) },
        ],
      ),
      details(
        "Show as a table",
        table(
          `${titleOf(chosen)} by day`,
          ["Day", "#This period", "#Previous period"],
          values.map((pair, index) => [day(days[index]), ...pair.map((value) => formatted(chosen, value))]),
        ),
      ),
    );
  };
  const previous = previousOf(period);
  return [
    caveats(now),
    draw("impressions"),
    hint(`Compared with ${day(previous.from)} to ${day(previous.to)}.`, period.to === today() && ` Today is not over yet in ${timeZone()}.`),
  ];
}

/** Returns the sums of a period by some groups. @type {(view: View, period: Period, groups: string[], limit?: number) => Promise<Child>} */
export async function breakdown(view, period, groups, limit = ROWS_SHOWN) {
  const [[{ items }, before], currency] = await Promise.all([bothPeriods(view, period, groups.join()), currencySuffix(view)]);
  if (!items.length) return empty("No results in this period", hint("Results appear as soon as a channel asks for offers."));
  const keyOf = (/** @type {Row} */ row, shift = 0) =>
    groups.map((group) => (group === "day" ? plusDays(row.day ?? "", shift) : row[GROUPS[group][2]])).join() + (row.siteId ?? "");
  const earlier = new Map(before.items.map((row) => [keyOf(row, lengthOf(period)), row.impressions]));
  /** @type {(group: string) => import("../lib/list.js").Column<Row>} */
  const groupColumn = (group) => {
    const [title, name] = GROUPS[group];
    const text = (/** @type {Row} */ row) =>
      group === "source"
        ? SOURCES[row.source ?? ""] + (row.siteId ? ` of ${row.siteName ?? "a deleted site"}` : "")
        : String(row[name] ?? (row[GROUPS[group][2]] ? "(deleted)" : "(none)"));
    const cell = (/** @type {Row} */ row) =>
      group === "day"
        ? h("time", {}, day(text(row)))
        : group === "offer" && row.offerName
          ? link(named(text(row)), "offers", { id: row.offerId })
          : named(text(row));
    return { title, sort: text, cell };
  };
  const measures = inUse(limit === ROWS_SHOWN ? /** @type {Measure[]} */ (Object.keys(MEASURES)) : HEADLINE, items);
  /** @type {import("../lib/list.js").Column<Row>[]} */
  const columns = measures.flatMap((measure) => [
    {
      title: `#${measureTitle(measure, currency)}`,
      sort: (row) => row[measure],
      cell: (row) => (row[measure] == null ? "–" : formatted(measure, row[measure])),
    },
    ...(measure === "impressions"
      ? [{ title: "#vs. previous", cell: (/** @type {Row} */ row) => trend(row.impressions ?? 0, earlier.get(keyOf(row)) ?? 0) }]
      : []),
  ]);
  const rows = groups.includes("day") ? items.toReversed() : items.toSorted((a, b) => b.impressions - a.impressions);
  return [
    sortableTable("Results", [...groups.map(groupColumn), ...columns], rows.slice(0, limit)),
    limit === ROWS_SHOWN && rows.length > limit && hint(`These are ${limit} of ${number(rows.length)} rows. The CSV file has all of them.`),
  ];
}

/** Returns the results of one offer, for its page. @type {(view: View, offerId: string) => Child} */
export const offerResults = (view, offerId) => [
  region(view, () => overview(view, { ...lastDays(7), offerId })),
  p(link("Open the full report", "reports", { offer: offerId, by: "channel" })),
];

/** @type {(choice: {from: string, to: string, offer: string, by: string}) => Promise<null>} */
async function download({ from, to, offer, by }) {
  const csv = await send("get", "/api/v1/reports", { query: { from, to, offerId: offer, groupBy: by, format: "csv" } });
  // Without the byte order mark, Excel misreads letters outside ASCII.
  const href = URL.createObjectURL(new Blob(["\ufeff", csv], { type: "text/csv" }));
  h("a", { href, download: `${offer || "All offers"} ${from} to ${to}.csv` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return null;
}

/** @type {ConsoleScreen} */
export const reports = {
  path: "reports",
  title: "Reports",
  needs: [READ],
  render(view) {
    const [{ params }, usual, out] = [view, lastDays(7), output()];
    const period = { from: params.get("from") ?? usual.from, to: params.get("to") ?? usual.to, offerId: params.get("offer") ?? undefined };
    const groups = (params.get("by") ?? "offer").split(",").filter((group) => Object.hasOwn(GROUPS, group));
    /** @param {Record<string, string>} values */
    const chosen = ({ from, to, offer, ...boxes }) => ({
      from,
      to,
      offer: offer.trim(),
      by:
        Object.keys(GROUPS)
          .filter((group) => `by ${group}` in boxes)
          .join() || "day",
    });
    view.actions(
      button("Download CSV", () => filters.reportValidity() && perform(out, () => download(chosen(valuesOf(filters))), true), { class: "primary" }),
    );
    const date = (/** @type {"from" | "to"} */ name) => h("input", { name, type: "date", required: true, value: period[name] });
    const box = (/** @type {[string, string[]]} */ [name, [title]]) =>
      h("label", {}, h("input", { type: "checkbox", name: `by ${name}`, checked: groups.includes(name) }), " ", title);
    const filters = form(
      (values) => go("reports", chosen(values)),
      row(field("From", date("from")), field("To", date("to")), offerField(view, "Offer", period.offerId, "All offers")),
      h("fieldset", { class: "plain" }, h("legend", {}, "Group by"), row(Object.entries(GROUPS).map(box), h("button", {}, "Update"))),
    );
    return [
      out,
      h("div", { class: "card" }, filters),
      card(
        period.offerId ? entityLink(view, "offers", period.offerId) : "All offers",
        region(view, () => overview(view, period)),
      ),
      card(
        `By ${all(groups)}`,
        region(view, () => breakdown(view, period, groups)),
      ),
    ];
  },
};
