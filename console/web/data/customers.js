// One customer: profile, consent, history, and why they get or miss an offer.

import { CHANNEL, CUSTOMERS, READ, call, may, orNull } from "../lib/api.js";
import { entityLink, firstPage } from "../lib/catalog.js";
import { ask, badge, button, card, facts, field, form, h, hint, link, named, notice, p, row, select, show, table } from "../lib/dom.js";
import { label, number, time } from "../lib/format.js";
import { output, perform, region, roleHint } from "../lib/widgets.js";
import { answers, question } from "./why.js";

const EVENTS_LISTED = 50;
/** The kind of entity that each scope of an opt-out names. @type {Record<string, string>} */
const SCOPE_KINDS = { channel: "channels", category: "categories", offer: "offers" };

/** @type {(value: unknown) => Child} */
const valueText = (value) =>
  value == null ? h("span", { class: "soft" }, "None") : named(typeof value === "object" ? JSON.stringify(value) : String(value));

/** @param {Api["Export"]} customer */
function profileCard({ attributes, metrics, segments, rows }) {
  /** @type {(values: object, prefix?: string) => [Child, Child][]} */
  const listed = (values, prefix = "") => Object.entries(values).map(([name, value]) => [named(prefix + name), valueText(value)]);
  const tags = segments.length ? segments.map((segment) => [badge("", segment), " "]) : valueText(null);
  return card(
    "Profile",
    facts([
      ["Segments", tags],
      ...listed(attributes),
      ...Object.entries(rows).flatMap(([schema, row]) => listed(row, `${schema} › `)),
      ...listed(metrics, "Metric › "),
    ]),
  );
}

/** @type {(view: View, customer: Api["Export"], out: HTMLElement, reload: () => Promise<void>) => Promise<Child>} */
async function consentCard(view, { customerId, optOuts }, out, reload) {
  const what = (/** @type {Api["OptOutEntry"]} */ { scope, id }) =>
    id ? [`${label(scope)} `, entityLink(view, SCOPE_KINDS[scope], id)] : "All offers";
  const change = async (/** @type {object} */ body) => {
    await call("patch", "/api/v1/profiles/{customerId}/preferences", { id: customerId, body }).finally(reload);
    return notice("good", p("The customer's consent is updated."));
  };
  const lift = async (/** @type {Api["OptOutEntry"]} */ optOut) =>
    Boolean(await ask("Remove the opt-out", p("Do this only if the customer has asked for it: ", what(optOut)))) && change({ optIn: [optOut] });
  const channels = (await firstPage(view, "channels")).items.map(({ id, name }) => /** @type {Options[0]} */ ([id, `Channel ${name}`]));
  const add = form(
    ({ id }) => perform(out, () => change({ optOut: [id ? { scope: "channel", id } : { scope: "all" }] })),
    row(field("Opt out of", select("id", [["", "All offers"], ...channels])), h("button", {}, "Opt out")),
  );
  const entries = optOuts.map((optOut) =>
    row(
      badge("bad", "Opted out"),
      h("span", {}, what(optOut)),
      may(CHANNEL) && button("Remove", () => perform(out, () => lift(optOut)), { class: "link" }),
    ),
  );
  return card(
    "Consent",
    entries.length ? entries : p("This customer has not opted out of anything."),
    roleHint("Changing consent", [CHANNEL]) ?? add,
  );
}

/** @type {(view: View, customer: Api["Export"]) => Child} */
function historyCard(view, { exposures, outcomes }) {
  const events = [
    ...exposures.map((shown) => ({ ...shown, outcome: "impression", conversionValue: null })),
    ...outcomes.filter(({ outcome }) => outcome !== "impression"),
  ];
  const newest = events.toSorted((a, b) => Date.parse(b.at) - Date.parse(a.at)).slice(0, EVENTS_LISTED);
  const rows = newest.map(({ at, outcome, offerId, channelId, conversionValue, times }) => [
    h("time", {}, time(at)),
    label(outcome ?? "outcome") + (times > 1 ? ` × ${times}` : ""),
    offerId ? entityLink(view, "offers", offerId) : "(deleted)",
    channelId ? entityLink(view, "channels", channelId) : "–",
    conversionValue == null ? "–" : number(conversionValue),
  ]);
  return card(
    "History",
    rows.length ? table("History", ["Time", "Event", "Offer", "Channel", "#Value"], rows) : hint("This customer has not seen an offer yet."),
    events.length > rows.length && hint(`These are the newest ${rows.length} of ${number(events.length)}.`),
  );
}

/** @type {(view: View, id: string, places: {warning: HTMLElement, out: HTMLElement}, reload: () => Promise<void>) => Promise<Child>} */
async function stored(view, id, { warning, out }, reload) {
  const customer = await call("get", "/api/v1/profiles/{customerId}/export", { id, signal: view.signal }).catch(orNull);
  show(warning, !customer && notice("warn", p("No profile has the id ", named(id), ". The answers below are those for an unknown customer.")));
  if (!customer) return null;
  return [h("div", { class: "columns" }, profileCard(customer), await consentCard(view, customer, out, reload)), historyCard(view, customer)];
}

/** @param {View} view */
async function recent({ signal }) {
  const ids = new Set((await call("get", "/api/v1/traces", { signal })).items.map(({ customerId }) => customerId));
  return ids.size > 0 && card("Recently seen", row([...ids].slice(0, 12).map((customer) => link(named(customer), "customers", { customer }))));
}

/** @type {ConsoleScreen} */
export const customers = {
  path: "customers",
  title: "Customers",
  needs: [READ],
  render(view) {
    const [id, warning, out] = [view.params.get("customer")?.trim(), output(), output()];
    const asking = card(
      id ? "Why does this customer get or miss an offer?" : "Find a customer",
      region(view, () => question(view)),
    );
    if (!id) return [asking, may(CUSTOMERS) && region(view, () => recent(view))];
    view.name(id);
    return [
      asking,
      warning,
      view.params.has("traced") && notice("", p("This asks again now, without the earlier request's attributes and further slots.")),
      region(view, () => answers(view)),
      may(CUSTOMERS) && [region(view, (reload) => stored(view, id, { warning, out }, reload)), out],
    ];
  },
};
