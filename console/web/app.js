// The frame of the console: signing in, the navigation, and the choice of a screen by the URL's fragment.

import { DEV_KEY, hasStatus, session, signIn, signOut, storedKey } from "./api.js";
import { details, field, form, h, hint, href, named, notice, p, row, show, submit } from "./dom.js";
import { timeZone } from "./format.js";
import { learnConsoles, watchNode } from "./outage.js";
import { curl, failure, missingRoles, output, snippet } from "./widgets.js";

import { change } from "./screen-change.js";
import { cluster } from "./screen-cluster.js";
import { effect } from "./screen-effect.js";
import { firstCall } from "./screen-first-call.js";
import { demo, home } from "./screen-home.js";
import { offers } from "./screen-offers.js";
import { stop } from "./screen-stop.js";
import { traces } from "./screen-traces.js";
import { why } from "./screen-why.js";

const NAVIGATION = [home, why, offers, stop, cluster, firstCall, change, traces, effect];

const [header, banner, main, footer] = ["header", "#outage", "main", "footer"].map(
  (part) => /** @type {HTMLElement} */ (document.querySelector(part)),
);
const brand = () => h("p", { class: "brand" }, h("img", { src: "/console/icon.svg", alt: "", width: 24, height: 24 }), "Proffer");

let visit = new AbortController();

/** Shows the view that the URL names. */
function route() {
  visit.abort();
  visit = new AbortController();
  session.calls.clear();
  if (!session.caller) return showSignIn();
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  const screen = [...NAVIGATION, demo].find((known) => known.path === path);
  show(header, brand(), navigation(screen), sessionPanel(session.caller));
  show(footer, callsPanel());
  if (!screen) return showPage("No such screen", p("Choose one from the menu."));
  const missing = missingRoles("This screen", screen.needs);
  showPage(screen.title, missing ? notice("warn", p(missing)) : screen.render({ params: new URLSearchParams(query), signal: visit.signal }));
}

/** @type {(title: string, content: Child) => void} */
function showPage(title, content) {
  const heading = h("h1", { tabindex: -1 }, title);
  document.title = `${title} · Proffer`;
  show(main, heading, content);
  // A screen reader announces the new screen, and the Tab key goes on from there.
  heading.focus();
}

/** @param {ConsoleScreen | undefined} current */
function navigation(current) {
  const entry = (/** @type {ConsoleScreen} */ screen) =>
    h("a", { href: href(screen.path), "aria-current": screen === current && "page" }, screen.title);
  return h("nav", { "aria-label": "Screens" }, NAVIGATION.map(entry));
}

/** @param {Api["Caller"]} caller */
function sessionPanel({ name, tenant, roles }) {
  const live = h("input", { type: "checkbox", checked: session.isLive, onchange: () => (session.isLive = live.checked) });
  const leave = () => {
    signOut();
    document.querySelector("#late")?.replaceChildren();
    route();
  };
  return h(
    "div",
    { class: "session" },
    p(h("b", {}, named(name)), " in ", named(tenant)),
    hint(roles.join(", ")),
    hint(`Times are in ${timeZone()}${timeZone() === session.caller?.timeZone ? ", the tenant's time zone" : ""}.`),
    p(h("label", {}, live, " Update by itself")),
    h("button", { onclick: leave }, "Sign out"),
  );
}

function callsPanel() {
  const list = h("div");
  const panel = details("The calls of this screen, as curl", list);
  panel.addEventListener("toggle", () => {
    const commands = [...session.calls.values()].map(curl).join("\n\n");
    show(list, commands ? snippet("the commands", commands) : hint("It has made none."));
  });
  return panel;
}

/** Signs in and shows the view, or asks again. @type {(key: string, isKept: boolean) => Promise<void>} */
async function enter(key, isKept) {
  try {
    await signIn(key, isKept);
  } catch (error) {
    signOut();
    return showSignIn(
      hasStatus(error, 401) ? notice("bad", p("The node does not accept this key. It may be mistyped, revoked or expired.")) : failure(error),
    );
  }
  route();
  await learnConsoles();
}

/** @param {Child} [problem] */
function showSignIn(problem) {
  const [key, out] = [h("input", { name: "key", type: "password", required: true, autocomplete: "off" }), output()];
  show(header, brand());
  show(footer);
  showPage(
    "Sign in",
    h(
      "div",
      { class: "card" },
      form(
        (values) => enter(values.key.trim(), "keep" in values),
        row(field("API key", key), submit("Sign in")),
        p(h("label", {}, h("input", { type: "checkbox", name: "keep" }), " Keep the key until I close this tab")),
      ),
      out,
      hint("An administrator makes a key with: proffer keys create. A token of your identity provider works too."),
      p(h("button", { onclick: () => enter(DEV_KEY, true) }, "Use the key of a demo or of --dev")),
    ),
  );
  key.focus();
  show(out, problem);
}

addEventListener("hashchange", route);
watchNode(banner);
const known = storedKey() ?? (location.hash === href(demo.path) ? DEV_KEY : null);
if (known) enter(known, true);
else route();
