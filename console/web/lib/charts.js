// Charts. Each has its numbers in text or in a table beside it.

import { h, svg } from "./dom.js";
import { day, localMoment } from "./format.js";

const [HEIGHT, Y_TICKS] = [160, 4];
const TICK = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @typedef {object} Series
 * @property {string} name
 * @property {"bars" | "line" | "previous" | "forecast" | "plan"} kind
 * @property {[x: number, y: number, note?: string][]} points `x` is from 0 to 1. The note appears when the pointer rests on a bar.
 */

/** Returns the step of an axis: 1, 2 or 5 times a power of ten. @type {(range: number, isWhole: boolean) => number} */
function stepFor(range, isWhole) {
  const least = Math.max(range / Y_TICKS, isWhole ? 1 : 0) || 1;
  const power = 10 ** Math.floor(Math.log10(least));
  return power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
}

/**
 * Returns a chart with both axes and a legend. Its width follows its container, and its text keeps its size.
 * @param {string} title
 * @param {string} unit The unit of the vertical axis.
 * @param {[x: number, text: string][]} ticks The labels of the horizontal axis.
 * @param {Series[]} series
 */
export function chart(title, unit, ticks, series) {
  const values = [0, ...series.flatMap(({ points }) => points.map(([, value]) => value))];
  const [least, most] = [Math.min(...values), Math.max(...values)];
  const step = stepFor(most - least, values.every(Number.isInteger));
  const [first, last] = [Math.floor(least / step), Math.ceil(most / step) || Number(least === 0)];
  const y = (/** @type {number} */ value) => (HEIGHT * (last - value / step)) / (last - first);
  const levels = Array.from({ length: last - first + 1 }, (_, index) => (first + index) * step);
  const level = (/** @type {number} */ value) => [
    svg("line", { class: value ? "grid" : "axis", x2: "100%", y1: y(value), y2: y(value) }),
    svg("text", { x: -8, y: y(value) + 4, "text-anchor": "end" }, TICK.format(value)),
  ];
  const mark = (/** @type {Series} */ { kind, points }) => {
    if (kind !== "bars") return svg("polyline", { class: kind, points: points.map(([x, value]) => `${100 * x},${y(value)}`).join(" ") });
    const width = Math.min(8, 70 / points.length);
    return points.map(([x, value, note]) =>
      svg(
        "rect",
        { class: "fill", x: 100 * x - width / 2, width, y: y(Math.max(0, value)), height: Math.abs(y(value) - y(0)) },
        svg("title", {}, note),
      ),
    );
  };
  const anchor = (/** @type {number} */ x) => (x < 0.01 ? "start" : x > 0.97 ? "end" : "middle");
  const plot = svg(
    "svg",
    { height: HEIGHT, role: "img", "aria-label": title },
    levels.map(level),
    svg("svg", { viewBox: `0 0 100 ${HEIGHT}`, preserveAspectRatio: "none" }, series.map(mark)),
    ticks.map(([x, text]) => svg("text", { x: `${100 * x}%`, y: HEIGHT + 18, "text-anchor": anchor(x) }, text)),
  );
  const legend = series.map(({ name, kind }) => h("span", { class: `key ${kind}` }, name));
  return h("figure", { class: "chart" }, h("figcaption", {}, h("span", {}, unit), series.length > 1 && legend), plot);
}

/** Returns the middle of bar `index` of `count`, from 0 to 1. @type {(index: number, count: number) => number} */
export const middleOf = (index, count) => (index + 0.5) / count;

/** Returns at most four ticks for bars that have these labels. @type {(labels: string[]) => [number, string][]} */
export function barTicks(labels) {
  const every = Math.ceil(labels.length / 4);
  return labels.flatMap((text, index) => ((labels.length - 1 - index) % every ? [] : [[middleOf(index, labels.length), text]]));
}

/** Returns three ticks between two instants. @type {(start: number, end: number) => [number, string][]} */
const timeTicks = (start, end) =>
  [0, 0.5, 1].map((x) => {
    const { date, time } = localMoment(start + x * (end - start));
    return [x, end - start < 2 * 86_400_000 ? time : day(date, end - start < 180 * 86_400_000)];
  });

/** Returns a bar for a share from 0 to 1. @type {(share: number, tone?: string, width?: number) => SVGElement} */
export const shareBar = (share, tone = "", width = 96) =>
  svg(
    "svg",
    { class: "share", width, height: 8, "aria-hidden": "true" },
    svg("rect", { class: "track", width: "100%", height: 8, rx: 4 }),
    svg("rect", { class: `fill ${tone}`, width: `${100 * Math.min(1, Math.max(0, share))}%`, height: 8, rx: 4 }),
  );

/** Returns an interval against zero, on a scale of ± `range`. @type {(interval: {lower: number, upper: number}, range: number) => SVGElement} */
export function intervalBar({ lower, upper }, range) {
  const x = (/** @type {number} */ value) => 80 + (76 * value) / (range || 1);
  const tone = lower > 0 ? "good" : upper < 0 ? "bad" : "warn";
  return svg(
    "svg",
    { width: 160, height: 16, "aria-hidden": "true" },
    svg("line", { class: "axis", y1: 8, x2: 160, y2: 8 }),
    svg("rect", { class: `fill ${tone}`, x: x(lower), y: 4, width: Math.max(2, x(upper) - x(lower)), height: 8, rx: 3 }),
    svg("line", { class: "axis", x1: 80, x2: 80, y2: 16 }),
  );
}

/**
 * Draws the use of a budget. A paced budget has a history and a plan. Any other has only its average pace so far, and the continuation of that pace.
 * @type {(budget: Api["Forecast"], unit: string, pacing?: Api["AccountPacing"] | null) => HTMLElement}
 */
export function budgetChart(budget, unit, pacing) {
  const [{ from, until, spent, limit }, runsOutAt] = [budget, budget.pace === "unknown" ? null : budget.runsOutAt];
  const [start, now] = [Date.parse(from), Date.now()];
  const out = runsOutAt ? Date.parse(runsOutAt) : Infinity;
  const planned = Date.parse(pacing?.endsAt ?? until ?? runsOutAt ?? from);
  // A budget that runs out very early would be a vertical line in its whole period.
  const end = Math.max(now, start + 1, pacing ? planned : Math.min(planned, start + 3 * (out - start)));
  /** @type {(at: number, value: number) => [number, number]} */
  const point = (at, value) => [Math.max(0, at - start) / (end - start), value];
  const curve = (/** @type {"used" | "planned"} */ member) => pacing?.history.map((entry) => point(Date.parse(entry.at), entry[member]));
  const last = Math.min(out, end);
  /** @type {Series[]} */
  const series = [
    { name: pacing ? "Used" : "Used, on average", kind: "line", points: curve("used") ?? [point(start, 0), point(now, spent)] },
    { name: "Plan", kind: "previous", points: curve("planned") ?? [] },
    {
      name: "Forecast",
      kind: "forecast",
      points: !pacing && runsOutAt && out > now ? [point(now, spent), point(last, (limit * (last - start)) / (out - start))] : [],
    },
    { name: "Limit", kind: "plan", points: [point(start, limit), point(end, limit)] },
  ];
  return chart(
    "Use of the budget over time",
    unit,
    timeTicks(start, end),
    series.filter(({ points }) => points.length),
  );
}
