// Small charts. Each has its numbers in text or in a table beside it.

import { details, svg, table } from "./dom.js";
import { number, time } from "./format.js";

const [WIDTH, HEIGHT, TOP, BOTTOM] = [440, 170, 20, 148];

/** @type {(label: string, ...children: Child[]) => SVGElement} */
const chart = (label, ...children) =>
  svg(
    "svg",
    { class: "chart", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": label },
    line("axis", 0, BOTTOM, WIDTH, BOTTOM),
    children,
  );

/** @type {(kind: string, x1: number, y1: number, x2: number, y2: number) => SVGElement} */
const line = (kind, x1, y1, x2, y2) => svg("line", { class: kind, x1, y1, x2, y2 });

/** @type {(text: string, x: number, y: number, anchor?: string) => SVGElement} */
const label = (text, x, y, anchor = "start") => svg("text", { x, y, "text-anchor": anchor }, text);

/** Returns a bar for a share from 0 to 1. @type {(share: number, tone?: string) => SVGElement} */
export const shareBar = (share, tone = "") =>
  svg(
    "svg",
    { width: 140, height: 10, "aria-hidden": "true" },
    svg("rect", { class: "track", width: 140, height: 10, rx: 3 }),
    svg("rect", { class: `fill ${tone}`, width: Math.max(1, 140 * share), height: 10, rx: 3 }),
  );

/** Returns an interval against zero, on a scale of ± `range`. @type {(interval: {lower: number, upper: number}, range: number) => SVGElement} */
export function intervalBar({ lower, upper }, range) {
  const x = (/** @type {number} */ value) => 100 + (96 * value) / (range || 1);
  const tone = lower > 0 ? "good" : upper < 0 ? "bad" : "warn";
  return svg(
    "svg",
    { width: 200, height: 16, "aria-hidden": "true" },
    line("axis", 0, 8, 200, 8),
    svg("rect", { class: `fill ${tone}`, x: x(lower), y: 4, width: Math.max(2, x(upper) - x(lower)), height: 8, rx: 3 }),
    line("axis", 100, 0, 100, 16),
  );
}

/** Returns a column for each bucket of time. @param {Api["DeliveryBucket"][]} series */
export function columns(series) {
  const [most, step] = [Math.max(1, ...series.map((bucket) => bucket.proposed)), WIDTH / series.length];
  const column = (/** @type {Api["DeliveryBucket"]} */ { proposed }, /** @type {number} */ index) => {
    const height = ((BOTTOM - TOP) * proposed) / most;
    return [
      svg("rect", { class: "fill", x: (index + 0.15) * step, y: BOTTOM - height, width: 0.7 * step, height, rx: 2 }),
      proposed > 0 && label(number(proposed), (index + 0.5) * step, BOTTOM - height - 5, "middle"),
    ];
  };
  return [
    chart("Propositions over time", series.map(column), label(time(series[0].from), 0, HEIGHT - 4), label("now", WIDTH, HEIGHT - 4, "end")),
    details(
      "As a table",
      table(
        "Propositions over time",
        ["From", "#Proposed"],
        series.map((bucket) => [time(bucket.from), number(bucket.proposed)]),
      ),
    ),
  ];
}

/** Draws the use of a budget: the average pace so far, its continuation, and an even plan. @param {Api["Forecast"]} budget */
export function burnUp({ from, until, runsOutAt, spent, limit, pace }) {
  const [start, now] = [Date.parse(from), Date.now()];
  const out = runsOutAt ? Date.parse(runsOutAt) : Infinity;
  const planned = until ? Date.parse(until) : runsOutAt ? out : now;
  // A budget that runs out very early would be a vertical line in its whole period.
  const end = Math.max(now, start + 1, Math.min(planned, start + 3 * (out - start)));
  const x = (/** @type {number} */ at) => 4 + ((WIDTH - 8) * Math.max(0, at - start)) / (end - start);
  const y = (/** @type {number} */ used) => BOTTOM - (BOTTOM - TOP) * Math.min(1, used / (limit || 1));
  const last = Math.min(out, end);
  return chart(
    "Use of the budget over time",
    line("plan", 0, TOP, WIDTH, TOP),
    label(`limit ${number(limit)}`, WIDTH, TOP - 6, "end"),
    until && line("plan", x(start), BOTTOM, x(end), y((limit * (end - start)) / (planned - start))),
    runsOutAt && line(`forecast ${pace === "early" ? "bad" : ""}`, x(now), y(spent), x(last), y((limit * (last - start)) / (out - start))),
    line("line", x(start), BOTTOM, x(now), y(spent)),
    svg("circle", { class: "fill", cx: x(now), cy: y(spent), r: 4 }),
    label(time(start), 0, HEIGHT - 4),
    label(time(end), WIDTH, HEIGHT - 4, "end"),
  );
}

/** Draws the use of a paced budget beside its plan, hour by hour. @param {Api["AccountPacing"]} pacing @param {Api["Forecast"]} budget */
export function againstPlan({ history, endsAt }, { from, limit }) {
  const [start, end] = [Date.parse(from), Math.max(Date.parse(endsAt), Date.now())];
  const x = (/** @type {string} */ at) => 4 + ((WIDTH - 8) * Math.max(0, Date.parse(at) - start)) / (end - start || 1);
  const y = (/** @type {number} */ used) => BOTTOM - (BOTTOM - TOP) * Math.min(1, used / (limit || 1));
  const curve = (/** @type {string} */ kind, /** @type {"used" | "planned"} */ member) =>
    svg("polyline", { class: kind, fill: "none", points: history.map((point) => `${x(point.at)},${y(point[member])}`).join(" ") });
  return chart(
    "Use of the budget beside its plan",
    line("plan", 0, TOP, WIDTH, TOP),
    label(`limit ${number(limit)}`, WIDTH, TOP - 6, "end"),
    curve("plan", "planned"),
    curve("line", "used"),
    history.slice(-1).map((point) => svg("circle", { class: "fill", cx: x(point.at), cy: y(point.used), r: 4 })),
    label(time(start), 0, HEIGHT - 4),
    label(time(end), WIDTH, HEIGHT - 4, "end"),
  );
}
