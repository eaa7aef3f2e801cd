// API keys: create, rotate and revoke them.

import { ADMIN, call, send } from "../lib/api.js";
import { ask, badge, button, field, h, named, notice, p, select } from "../lib/dom.js";
import { time } from "../lib/format.js";
import { filteredList, sortableTable } from "../lib/list.js";
import { output, perform, snippet } from "../lib/widgets.js";

/** The roles that a tenant's admin can grant, with what each allows. */
const ROLES = {
  viewer: "Reads the catalog and the reports",
  drafter: "Drafts changes, but cannot publish them",
  editor: "Drafts and publishes changes",
  approver: "Approves the changes of others",
  "customer-reader": "Reads customers, counts audiences and runs forecasts",
  channel: "For an app or a mailer: asks for offers and reports outcomes",
  admin: "Everything, including keys and settings",
};

/** The usual sets of roles. @type {Options} */
const PRESETS = [
  ["", "Choose roles below"],
  ["editor customer-reader", "A marketer"],
  ["approver customer-reader", "An approver"],
  ["viewer", "Somebody who reads reports"],
  ["channel", "An app or a mailer"],
];

/** @type {(name: string, issued: Api["IssuedKey"]) => Child} */
const secret = (name, { key }) =>
  notice("good", h("p", { class: "lead" }, "The key of ", named(name)), p("Copy it now. It is not shown again."), snippet("the key", key));

/** @type {ConsoleScreen} */
export const apiKeys = {
  path: "api-keys",
  title: "API keys",
  needs: [ADMIN],
  render(view) {
    const out = output();
    /** @type {() => void} */
    let reload = () => {};
    const create = async () => {
      const boxes = Object.keys(ROLES).map((role) => h("input", { type: "checkbox", name: `role ${role}` }));
      const check = () => boxes[0].setCustomValidity(boxes.some(({ checked }) => checked) ? "" : "Choose at least one role.");
      const roles = Object.entries(ROLES).map(([role, meaning], index) =>
        p(h("label", {}, boxes[index], " ", h("b", {}, role), " ", h("span", { class: "soft" }, meaning))),
      );
      check();
      const preset = select("", PRESETS);
      preset.addEventListener("change", () => {
        Object.keys(ROLES).forEach((role, index) => (boxes[index].checked = preset.value.split(" ").includes(role)));
        check();
      });
      const values = await ask(
        "Create key",
        field("Name", h("input", { name: "name", required: true, autocomplete: "off" }), "The person or system that uses the key."),
        field("The key is for", preset),
        h("fieldset", { class: "plain", onchange: check }, h("legend", {}, "Roles"), roles),
        field("Expires on", h("input", { name: "expiresAt", type: "date" }), "Empty means never."),
      );
      if (!values) return false;
      const body = {
        name: values.name,
        roles: Object.keys(ROLES).filter((role) => `role ${role}` in values),
        expiresAt: values.expiresAt || undefined,
      };
      return secret(values.name, await call("post", "/api/v1/api-keys", { query: { wait: "all" }, body }).finally(reload));
    };
    const rotate = async (/** @type {Api["ApiKey"]} */ { id, name }) => {
      const values = await ask(
        "Rotate key",
        p(named(name), " gets a new secret."),
        field(
          "The old secret stops working",
          select("overlap", [
            ["3600", "In one hour"],
            ["86400", "In one day"],
            ["0", "Now"],
          ]),
        ),
      );
      return (
        Boolean(values) &&
        secret(name, await call("post", "/api/v1/api-keys/{id}/rotate", { id, body: { overlapSeconds: Number(values?.overlap) } }).finally(reload))
      );
    };
    const revoke = async (/** @type {Api["ApiKey"]} */ { id, name }) => {
      if (!(await ask("Revoke key", p("The key of ", named(name), " stops working at once. You cannot undo this.")))) return false;
      await send("delete", "/api/v1/api-keys/{id}", { id }).finally(reload);
      return notice("good", p("The key is revoked."));
    };
    const isExpired = (/** @type {Api["ApiKey"]} */ { expiresAt }) => expiresAt !== null && Date.parse(expiresAt) < Date.now();
    /** @type {import("../lib/list.js").Column<Api["ApiKey"]>[]} */
    const columns = [
      { title: "Name", sort: ({ name }) => name, cell: ({ name }) => named(name) },
      { title: "Roles", cell: ({ roles }) => roles.map((role) => [badge("", role), " "]) },
      { title: "Created", sort: ({ createdAt }) => createdAt, cell: ({ createdAt }) => h("time", {}, time(createdAt)) },
      { title: "Expires", sort: ({ expiresAt }) => expiresAt, cell: ({ expiresAt }) => (expiresAt ? h("time", {}, time(expiresAt)) : "Never") },
      {
        title: "Actions",
        cell: (key) =>
          h(
            "div",
            { class: "actions" },
            button("Rotate", () => perform(out, () => rotate(key))),
            button("Revoke", () => perform(out, () => revoke(key))),
          ),
      },
    ];
    view.actions(button("+ New Key", () => perform(out, create), { class: "primary" }));
    const list = filteredList(
      view,
      "api-keys",
      [
        ["", "All"],
        ["valid", "Valid"],
        ["expired", "Expired"],
      ],
      async ({ text, status }, again) => {
        reload = again;
        const { items } = await call("get", "/api/v1/api-keys", { signal: view.signal });
        const isShown = (/** @type {Api["ApiKey"]} */ key) =>
          key.name.toLowerCase().includes(text.toLowerCase()) && (!status || isExpired(key) === (status === "expired"));
        return sortableTable("API keys", columns, items.filter(isShown));
      },
    );
    return [out, list];
  },
};
