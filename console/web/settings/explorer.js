// The API explorer: a form made from the OpenAPI document, and the same call as curl, TypeScript and Python.

import { CHANNEL, Problem, READ, call, may, send } from "../lib/api.js";
import { openApi } from "../lib/catalog.js";
import { card, code, details, field, form, h, hint, href, link, notice, p, row, select, show, tabs, valuesOf } from "../lib/dom.js";
import { parseValue } from "../lib/format.js";
import { curl, missingRoles, output, perform, region, snippet } from "../lib/widgets.js";

/** @typedef {Record<string, unknown>} Body */

/** The routes of a channel, each with the members that most calls have. @type {Record<string, string[]>} */
const ROUTES = {
  recommend: ["customerId", "channel", "placement", "limit"],
  decisions: ["customerId", "activities"],
  simulate: ["customerId", "channel", "placement", "limit"],
  respond: ["customerId", "recommendationId", "rank", "outcome", "idempotencyKey"],
  release: ["customerId", "recommendationId"],
  events: ["customerId", "type", "value", "idempotencyKey"],
};

/** The members of the shared request that a route refuses. @type {Record<string, string[]>} */
const REFUSED = { recommend: ["activities", "assume", "at"], decisions: ["placement", "placements", "assume", "at"] };

const freshKey = () => crypto.getRandomValues(new BigUint64Array(1))[0].toString(36);

/** Returns the schemas that a member may match, without null. @param {JsonSchema} schema */
const variants = (schema) => (schema.anyOf ?? [schema]).filter(({ type }) => type !== "null");

/** Returns the member's value for what the user typed. @type {(schema: JsonSchema, text: string) => unknown} */
function readMember(schema, text) {
  const types = variants(schema).map(({ type }) => type);
  const isText = types.includes("string") && (types.length === 1 || !/^[[{]/.test(text));
  return isText ? text : parseValue(text);
}

/** @type {(name: string, schema: JsonSchema, value: unknown, suggestions?: string[]) => Child} */
function memberField(name, schema, value, suggestions) {
  const [{ type, enum: words }] = variants(schema);
  const text = value === undefined ? "" : typeof value === "string" ? value : JSON.stringify(value);
  const choices = type === "boolean" ? ["true", "false"] : words;
  const list =
    suggestions &&
    h(
      "datalist",
      { id: `values-${name}` },
      suggestions.map((known) => h("option", { value: known })),
    );
  const placeholder = { array: '["…"]', object: '{"name": "value"}' }[type ?? ""];
  const control = choices
    ? select(
        name,
        ["", ...choices].map((word) => [word, word || "Not given"]),
        text,
      )
    : h("input", { name, value: text, list: list?.id, placeholder, autocomplete: "off" });
  return [field(name, control, [schema.description?.replaceAll("`", ""), placeholder && `As JSON: ${placeholder}`].filter(Boolean).join(" ")), list];
}

/** Returns names from the tenant's catalog, by the member that takes them. @param {View} view */
async function catalogValues({ signal }) {
  /** @type {Record<string, string[]>} */
  const values = { outcome: ["impression", "click", "conversion"] };
  if (!may(READ)) return values;
  const options = { query: { limit: 100 }, signal };
  const [channels, placements, flows, activities] = await Promise.all([
    call("get", "/api/v1/channels", options),
    call("get", "/api/v1/placements", options),
    call("get", "/api/v1/decision-flows", options),
    call("get", "/api/v1/activities", options),
  ]);
  values.channel = channels.items.map(({ name }) => name);
  values.placement = placements.items.map(({ key, id }) => key ?? id);
  values.decisionFlowKey = flows.items.map(({ key }) => key);
  values.activities = activities.items.map(({ key, id }) => JSON.stringify([key ?? id]));
  return values;
}

/** Writes a JSON value as Python. @type {(value: unknown) => string} */
function python(value) {
  if (value === null) return "None";
  if (Object(JSON).isRawJSON?.(value)) return JSON.stringify(value);
  if (typeof value === "boolean") return value ? "True" : "False";
  if (Array.isArray(value)) return `[${value.map(python).join(", ")}]`;
  if (typeof value !== "object") return JSON.stringify(value);
  return `{${Object.entries(value)
    .map(([name, member]) => `${python(name)}: ${python(member)}`)
    .join(", ")}}`;
}

/** @type {(url: string, body: Body) => Child} */
function snippets(url, body) {
  const origin = JSON.stringify(location.origin);
  const method = url.match(/\/(recommend|respond)$/)?.[1];
  const typescript = `import { Client } from "proffer";

const proffer = new Client(${origin}, process.env.PROFFER_KEY!);
console.log(await proffer.${method ? `${method}(${JSON.stringify(body)})` : `call("post", "${url}", { body: ${JSON.stringify(body)} })`});`;
  const inPython = `import os
from proffer import Client

proffer = Client(${origin}, os.environ["PROFFER_KEY"])
print(proffer.${method ? `${method}(${python(body)})` : `call("POST", "${url}", ${python(body)})`})`;
  return [
    h("h3", {}, "curl"),
    snippet("curl", curl({ method: "post", url, body })),
    h("h3", {}, "TypeScript"),
    snippet("TypeScript", typescript),
    h("h3", {}, "Python"),
    snippet("Python", inPython),
  ];
}

/**
 * Shows a refused body, and marks the members that the problem points to.
 * @type {(problem: Problem, body: Body, element: HTMLFormElement) => Child}
 */
function refusal({ document: problem }, body, element) {
  const members = (problem.errors ?? []).map(({ pointer }) => pointer.split("/")[1]);
  for (const control of element.querySelectorAll("input, select")) {
    if (!members.includes(control.getAttribute("name") ?? "")) continue;
    control.ariaInvalid = "true";
    control.closest("details")?.setAttribute("open", "");
  }
  const lines = Object.entries(body).map(([name, value], index, all) => [
    "  ",
    h(members.includes(name) ? "mark" : "span", {}, `${JSON.stringify(name)}: ${JSON.stringify(value)}`),
    index + 1 < all.length ? ",\n" : "\n",
  ]);
  return [notice("bad", p(`${problem.status}: ${problem.detail}`)), code("{\n", lines, "}"), code(JSON.stringify(problem, null, 2))];
}

/** Returns links to the calls that follow a decision. @param {Partial<Api["RecommendAnswer"]>} answer */
function nextSteps({ customerId, recommendationId, count }) {
  if (!recommendationId || !count) return null;
  /** @type {(text: string, route: string, more?: Body) => Child} */
  const next = (text, route, more) => link(text, "call", { route, body: JSON.stringify({ customerId, recommendationId, ...more }) });
  return p(
    "Next: ",
    next("report the impression", "respond", { rank: 1, outcome: "impression", idempotencyKey: freshKey() }),
    ", or ",
    next("release what was not shown", "release"),
    ".",
  );
}

/** @type {(view: View, route: string) => Promise<Child>} */
async function editor(view, route) {
  const url = `/api/v1/${route}`;
  const [{ paths, components }, known] = [openApi, await catalogValues(view)];
  const operation = paths[url].post;
  /** @type {JsonSchema} */
  const { properties = {} } = components.schemas[operation.requestBody.content["application/json"].schema.$ref.split("/").pop()];
  const common = ROUTES[route];
  const [channel, activities] = [known.channel?.[0], known.activities && parseValue(known.activities[0])];
  const usual = { customerId: "ann", channel, activities, rank: 1, outcome: "impression", type: "purchase", idempotencyKey: freshKey() };
  const example = Object.fromEntries(Object.entries(usual).filter(([name]) => common.includes(name)));
  /** @type {Body} */
  const given = Object(parseValue(view.params.get("body") ?? JSON.stringify(example)));
  const fields = (/** @type {string[]} */ names) => row(names.map((name) => memberField(name, properties[name], given[name], known[name])));
  const rest = Object.keys(properties).filter((name) => !common.includes(name) && !REFUSED[route]?.includes(name));
  const more = details("More fields", fields(rest));
  more.open = rest.some((name) => name in given);

  const [out, generated] = [output(), h("div")];
  /** @returns {Body} */
  const body = () =>
    Object.fromEntries(
      Object.entries(valuesOf(element))
        .filter(([, typed]) => typed)
        .map(([name, typed]) => [name, readMember(properties[name], typed)]),
    );
  const post = async () => {
    element.querySelectorAll("[aria-invalid]").forEach((control) => (control.ariaInvalid = null));
    const sent = body();
    try {
      const answer = JSON.parse(await send("post", url, { body: sent }));
      return [notice("good", p("200 OK")), nextSteps(answer), code(JSON.stringify(answer, null, 2))];
    } catch (error) {
      if (error instanceof Problem && error.document.status) return refusal(error, sent, element);
      throw error;
    }
  };
  const missing = missingRoles("Sending this call", [operation["x-roles"]]);
  const element = form(
    () => perform(out, post),
    fields(common),
    more,
    row(h("button", { class: "primary", disabled: Boolean(missing) }, "Send")),
    hint(missing ?? (route === "simulate" ? "This is a dry run." : "This is a real call: it counts against caps and budgets.")),
  );
  element.addEventListener("input", () => {
    history.replaceState(null, "", href("call", { route, body: JSON.stringify(body()) }));
    show(generated, snippets(url, body()));
  });
  return [
    card(`POST ${url}`, hint(`${operation.summary}.`), element, out),
    card("The same call in your code", hint("Put your key into the environment variable PROFFER_KEY."), show(generated, snippets(url, body()))),
  ];
}

/** @type {ConsoleScreen} */
export const explorer = {
  path: "call",
  title: "API explorer",
  needs: [],
  render(view) {
    const route = Object.keys(ROUTES).find((known) => known === view.params.get("route")) ?? (may(CHANNEL) || !may(READ) ? "recommend" : "simulate");

    return [
      tabs(
        "Routes",
        Object.keys(ROUTES).map((own) => [own, href("call", { route: own }), own === route]),
      ),
      region(view, () => editor(view, route)),
      p(h("a", { href: "/api/v1/docs" }, "The reference of all routes")),
    ];
  },
};
