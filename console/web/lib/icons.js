// Line icons on a grid of 16 by 16.

import { svg } from "./dom.js";

/** @type {Record<string, string>} */
const PATHS = {
  home: "M2 8l6-5.5L14 8M3.5 7v6.5h9V7",
  tag: "M2 2h5.5L14 8.5 8.5 14 2 7.5zM5 5h.01",
  tree: "M2 2h5v3H2zM9 7h5v3H9zM9 12h5v2.5H9zM4.5 5v8.2H9M4.5 8.5H9",
  picture: "M2 3h12v10H2zM2 11l3.5-3.5 3 3L11 8l3 3",
  filter: "M2 3h12L9.5 8.5V13l-3-1.5v-3z",
  shield: "M8 2l5 1.8V8c0 3-2.2 5-5 6-2.8-1-5-3-5-6V3.8z",
  send: "M14 2L2 7l4.5 2.5L9 14zM6.5 9.5L14 2",
  flow: "M5 1.5h6v3H5zM5 11.5h6v3H5zM8 4.5v7M6 9l2 2.5L10 9",
  check: "M2.5 2.5h11v11h-11zM5.2 8.2l2 2 3.6-4",
  bars: "M2 14h12M4 11.5V8M8 11.5V3M12 11.5V6",
  flask: "M5.5 2h5M6.5 2v4.5L2.8 13.5h10.4L9.5 6.5V2",
  banknotes: "M1.5 4h13v8h-13zM8 6.2a1.8 1.8 0 100 3.6 1.8 1.8 0 000-3.6",
  person: "M8 2a2.8 2.8 0 100 5.6A2.8 2.8 0 008 2M2.5 14c.5-5.5 10.5-5.5 11 0",
  table: "M2 3h12v10H2zM2 6.5h12M6.5 3v10",
  pulse: "M1.5 8.5h3L6.5 3l3 10 2-4.5h3",
  cube: "M8 1.5l5.5 3v7l-5.5 3-5.5-3v-7zM2.5 4.5l5.5 3 5.5-3M8 7.5v7",
  window: "M2 3h12v10H2zM2 6h12M4 4.5h.01",
  key: "M5 8a3 3 0 100 6 3 3 0 000-6M7.2 8.8L13.5 2.5M11.5 4.5l2 2",
  servers: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.7h.01M4.5 11.2h.01",
  sliders: "M2 4h12M2 8h12M2 12h12M5 2.5v3M11 6.5v3M7 10.5v3",
  gift: "M2 5.5h12v3H2zM3 8.5V14h10V8.5M8 5.5V14M8 5.5L5.5 2.5M8 5.5l2.5-3",
  card: "M1.5 3.5h13v9h-13zM1.5 6.5h13M4 10h2.5",
  cart: "M1.5 2.5h2l2 8h7l1.5-6H4M6.5 13.5h.01M11.5 13.5h.01",
  star: "M8 1.8l1.9 4 4.3.6-3.1 3 .7 4.4L8 11.7l-3.8 2.1.7-4.4-3.1-3 4.3-.6z",
};

/** Returns an icon. An unknown name gives a tag. @param {string} name */
export const icon = (name) =>
  svg(
    "svg",
    { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" },
    svg("path", { d: Object.hasOwn(PATHS, name) ? PATHS[name] : PATHS.tag }),
  );
