// The frame of the Studio: the menu, the page's heading, and the choice of a screen by the URL's fragment.

import { READ, may, session, signOut } from "./lib/api.js";
import { loadKinds } from "./lib/catalog.js";
import { button, details, h, hint, href, link, named, notice, p, show, tabs } from "./lib/dom.js";
import { person, timeZone } from "./lib/format.js";
import { icon } from "./lib/icons.js";
import { learnConsoles, watchNode } from "./lib/outage.js";
import { curl, missingRoles, snippet, takeFlash } from "./lib/widgets.js";
import { menu, screensOf } from "./menu.js";
import { forgetProvider, resumeSession, signInForm } from "./sign-in.js";
import { waitingChanges } from "./studio/changes.js";
import { mayDropDrafts } from "./studio/editor.js";

/** @typedef {import("./menu.js").Entry} Entry */

const [header, banner, main, footer] = ["header", "#outage", "main", "footer"].map(
  (part) => /** @type {HTMLElement} */ (document.querySelector(part)),
);
const brand = () => h("p", { class: "brand" }, h("img", { src: "/console/icon.svg", alt: "", width: 22, height: 22 }), "Proffer");

let visit = new AbortController();

/** Shows the view that the URL names. */
function route() {
  visit.abort();
  visit = new AbortController();
  session.calls.clear();
  if (!session.caller) return showSignIn();
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  const entry = menu()
    .flatMap(([, entries]) => entries)
    .find((known) => screensOf(known).some((screen) => screen.path === path));
  const screen = entry && screensOf(entry).find((known) => known.path === path);
  showMenu(entry, session.caller, visit.signal);
  show(footer, callsPanel());
  if (!screen) return showPage("Page not found", () => p("Choose a page from the menu."));
  showPage(screen.title, (head) => {
    const missing = missingRoles("This page", screen.needs);
    const siblings =
      entry.tabs.length > 1 &&
      tabs(
        "Sections",
        entry.tabs.map((tab) => [tab.title, href(tab.path), tab === screen]),
      );
    /** @type {View} */
    const view = {
      params: new URLSearchParams(query),
      signal: visit.signal,
      cache: new Map(),
      actions: (...buttons) => void show(head.actions, buttons),
      name(title, badge) {
        if (view.signal.aborted) return;
        const list = entry.tabs.includes(screen) ? screen : entry.tabs[0];
        show(head.crumb, link(list.title, list.path), " /");
        show(head.heading, named(title));
        show(head.badge, badge);
        document.title = `${title} · Proffer`;
        if (siblings) siblings.remove();
      },
    };
    const content = missing ? notice("warn", p(missing)) : screen.render(view);
    return [!head.crumb.firstChild && siblings, h("div", { role: "status" }, takeFlash()), content];
  });
}

/** @type {(title: string, draw: (head: Record<"crumb" | "heading" | "badge" | "actions", HTMLElement>) => Child) => void} */
function showPage(title, draw) {
  const head = {
    crumb: h("p", { class: "crumb" }),
    heading: h("h1", { tabindex: -1 }, title),
    badge: h("span"),
    actions: h("div", { class: "actions" }),
  };
  document.title = `${title} · Proffer`;
  document.body.classList.toggle("signed-out", !session.caller);
  show(main, head.crumb, h("div", { class: "head" }, head.heading, head.badge, head.actions), draw(head));
  // A screen reader announces the new page, and the Tab key goes on from there.
  head.heading.focus({ preventScroll: true });
  scrollTo(0, 0);
}

/** @type {(current: Entry | undefined, caller: Api["Caller"], signal: AbortSignal) => void} */
function showMenu(current, caller, signal) {
  const waiting = h("span", { class: "count" });
  const item = (/** @type {Entry} */ entry) => {
    const [{ path, title }] = entry.tabs;
    return h("a", { href: href(path), "aria-current": entry === current && "page" }, icon(entry.icon), title, path === "changes" && waiting);
  };
  const groups = menu().map(([group, entries]) => [group && h("p", { class: "group" }, group), entries.map(item)]);
  const toggle = button("Menu", () => (toggle.ariaExpanded = String(toggle.ariaExpanded !== "true")), { class: "toggle", "aria-expanded": "false" });
  show(header, brand(), toggle, h("div", { class: "menu" }, h("nav", { "aria-label": "Menu" }, groups), sessionPanel(caller)));
  if (!may(READ)) return;
  waitingChanges(signal).then(
    ({ length }) => length && show(waiting, length, h("span", { class: "unseen" }, " waiting")),
    () => {},
  );
}

/** @param {Api["Caller"]} caller */
function sessionPanel({ name, tenant, roles }) {
  const live = h("input", { type: "checkbox", checked: session.isLive, onchange: () => (session.isLive = live.checked) });
  const leave = async () => {
    if (!(await mayDropDrafts())) return;
    signOut();
    forgetProvider();
    document.querySelector("#late")?.replaceChildren();
    route();
  };
  const account = details(
    h("b", {}, named(person(name))),
    hint("Account: ", named(tenant)),
    hint(`Roles: ${roles.join(", ")}`),
    hint(`Time zone: ${timeZone()}`),
    p(h("label", {}, live, " Auto-refresh")),
  );
  return h("div", { class: "session" }, account, button("Sign out", leave));
}

function callsPanel() {
  const list = h("div");
  const panel = details("Show this page's API calls", list);
  panel.addEventListener("toggle", () => {
    const commands = [...session.calls.values()].map(curl).join("\n\n");
    show(list, commands ? snippet("the commands", commands) : hint("This page has made no calls."));
  });
  return panel;
}

/** @param {unknown} [error] */
function showSignIn(error) {
  show(header, brand());
  show(footer);
  showPage("Sign in", () =>
    h(
      "div",
      { class: "card" },
      signInForm(() => start(Promise.resolve()), error),
    ),
  );
  /** @type {HTMLElement | null} */ (main.querySelector("input, button"))?.focus();
}

/** Shows the view once a sign-in has succeeded, or asks again. @param {Promise<void>} signingIn */
async function start(signingIn) {
  try {
    await signingIn;
    if (session.caller) await loadKinds();
  } catch (error) {
    signOut();
    return showSignIn(error);
  }
  route();
  await learnConsoles();
}

watchNode(banner);
await start(resumeSession());
addEventListener("hashchange", route);
