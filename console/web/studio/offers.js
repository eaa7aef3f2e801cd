// The list of offers, and the page of one offer.

import { shareSpent } from "../insights/budgets.js";
import { delivery } from "../insights/delivery.js";
import { offerResults } from "../insights/reports.js";
import { READ, call } from "../lib/api.js";
import { entityLink } from "../lib/catalog.js";
import { shareBar } from "../lib/charts.js";
import { badge, button, card, h, link, named, row } from "../lib/dom.js";
import { day, localMoment, momentText, number, plusDays, today, wholePercent } from "../lib/format.js";
import { sortableTable } from "../lib/list.js";
import { output, region } from "../lib/widgets.js";

import { entityList, lifecycleButtons, newButton } from "./entities.js";
import { exclusion } from "./exclusion.js";
import { history } from "./history.js";
import { offerForm } from "./offer-form.js";
import { statusBadge } from "./words.js";

const RESULT_DAYS = 7;

/** @param {Api["Schedule"]} schedule */
function dates({ startDate, endDate }) {
  const short = (/** @type {string} */ moment) =>
    localMoment(moment).date.startsWith(today().slice(0, 4)) ? day(localMoment(moment).date, true) : momentText(localMoment(moment).date || moment);
  const [start, end] = [startDate, endDate].map((moment) => moment && short(moment));
  return start && end ? `${start} – ${end}` : start ? `From ${start}` : end ? `Until ${end}` : h("span", { class: "soft" }, "Always");
}

/** @type {(view: View, items: Entity[]) => Promise<Child>} */
async function offerTable(view, items) {
  const { signal } = view;
  // The list is useful without its figures, for example while part of the cluster is down.
  const [report, budgets] = await Promise.all([
    call("get", "/api/v1/reports", { query: { groupBy: "offer", from: plusDays(today(), 1 - RESULT_DAYS) }, signal }).catch(() => null),
    call("get", "/api/v1/budgets", { query: { limit: 1000 }, signal }).catch(() => null),
  ]);
  const results = new Map(report?.items.map((result) => [result.offerId, result]));
  const used = (/** @type {Entity} */ { id }) => {
    const most = budgets?.forecasts.find(({ offerId }) => offerId === id);
    return most ? shareSpent(most) : null;
  };
  const statusOf = (/** @type {Entity} */ offer) =>
    !offer.emergencyExcluded && Number(used(offer)) >= 1 ? badge("bad", "Budget spent") : statusBadge(offer);
  /** @type {(title: string, member: "impressions" | "conversions") => import("../lib/list.js").Column<Entity>} */
  const figure = (title, member) => {
    const sort = (/** @type {Entity} */ { id }) => (report ? (results.get(id)?.[member] ?? 0) : null);
    return { title, sort, cell: (offer) => (report ? number(sort(offer) ?? 0) : "–") };
  };
  /** @type {import("../lib/list.js").Column<Entity>[]} */
  const columns = [
    {
      title: "Offer",
      sort: ({ name }) => name,
      cell: ({ id, name, categoryId }) => [
        link(named(name), "offers", { id }),
        categoryId && h("div", { class: "sub" }, entityLink(view, "categories", categoryId)),
      ],
    },
    { title: "Status", sort: (offer) => statusOf(offer).textContent, cell: statusOf },
    { title: "#Priority", sort: ({ priority }) => priority, cell: ({ priority }) => priority },
    { title: "Dates", sort: ({ schedule }) => schedule.startDate ?? schedule.endDate, cell: ({ schedule }) => dates(schedule) },
    {
      title: "#Budget used",
      sort: used,
      cell: (offer) => (used(offer) === null ? "–" : [wholePercent(Number(used(offer))), " ", shareBar(Number(used(offer)), "", 48)]),
    },
    figure(`#Impressions, ${RESULT_DAYS} days`, "impressions"),
    figure(`#Conversions, ${RESULT_DAYS} days`, "conversions"),
  ];
  return sortableTable("Offers", columns, items);
}

/** @param {View} view */
function offerPage(view) {
  const [out, alerts, shortcuts, below] = [output(), h("div"), h("div"), h("div")];
  /** @param {import("./draft.js").Draft} draft */
  const opened = ({ main: { base, value } }) => {
    if (below.firstChild) return;
    if (!base?.revision) return view.name(value.name ?? "New offer");
    const stop = exclusion(view, base, (offer) => view.name(offer.name, statusBadge(offer)));
    view.name(base.name, statusBadge(base));
    view.actions(lifecycleButtons("offers", base, out), stop.button);
    const sections = [card("Results", offerResults(view, base.id)), delivery(view, base.id, alerts), card("History", history(view, base.id))];
    const jump = (/** @type {HTMLElement} */ section) =>
      button(section.querySelector("h2")?.textContent, () => section.scrollIntoView(), { class: "link" });
    shortcuts.append(
      stop.element,
      row(h("span", { class: "soft" }, "Go to:"), sections.map(jump), link("Why does a customer not get it?", "customers", { offer: base.id })),
    );
    below.append(...sections);
  };
  return [out, alerts, shortcuts, region(view, () => offerForm(view, opened)), below];
}

/** @type {ConsoleScreen} */
export const offers = {
  path: "offers",
  title: "Offers",
  needs: [READ],
  render(view) {
    if (view.params.has("id") || view.params.has("new")) return offerPage(view);
    view.actions(newButton("offers"));
    const purpose = "An offer is something that you can recommend: a product, a promotion or a message.";
    return entityList(view, "offers", purpose, (items) => offerTable(view, items));
  },
};
