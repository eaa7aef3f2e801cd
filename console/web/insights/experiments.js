// Experiments and uplift, with their intervals.

import { READ, call } from "../lib/api.js";
import { entityLink } from "../lib/catalog.js";
import { intervalBar } from "../lib/charts.js";
import { badge, card, details, field, go, h, hint, link, named, notice, p, row, select, table } from "../lib/dom.js";
import { label, number, percent, points, time } from "../lib/format.js";
import { offerLink, region } from "../lib/widgets.js";
import { loadRouting, unusedNote } from "../studio/routing.js";
import { currencySuffix } from "./reports.js";

const OFFERS_LISTED = 100;
/** The built-in outcomes that an experiment can count. */
const OUTCOMES = ["conversion", "click", "share", "save", "defer", "dismiss", "not_interested", "opt_out", "complaint"];

/** @type {Record<string, [import("../lib/dom.js").Tone, string]>} */
const BUCKETS = {
  persuadable: ["good", "Persuades"],
  sleeping_dog: ["bad", "Puts customers off"],
  lost_cause: ["warn", "Does not help"],
  sure_thing: ["", "They buy anyway"],
  uncertain: ["", "Not sure yet"],
};

/** @param {{lower: number, upper: number}} interval */
const pointRange = ({ lower, upper }) => `${points(lower)} to ${points(upper)}`;

/** Returns the keys of the experiments that live flows and the settings run. @param {View} view */
async function experimentKeys({ signal }) {
  const [flows, settings] = await Promise.all([
    call("get", "/api/v1/decision-flows", { query: { limit: 1000 }, signal }),
    call("get", "/api/v1/settings", { signal }),
  ]);
  const keys = new Set(settings.globalHoldout ? ["global-holdout"] : []);
  for (const flow of flows.items.filter(({ decisionFlowVersion }) => decisionFlowVersion)) {
    /** @type {{draftConfig: {flowConfig?: {experiment?: {key?: string}}}}[]} */
    const versions = Object((await call("get", "/api/v1/decision-flows/{id}/versions", { id: flow.id, signal })).items);
    for (const { draftConfig } of versions) if (draftConfig.flowConfig?.experiment) keys.add(draftConfig.flowConfig.experiment.key ?? flow.key);
  }
  return [...keys];
}

/** Judges by the sequential interval, which stays valid however often somebody looks. @type {(results: Api["Results"], outcome: string) => Child} */
function verdict({ sequential, lift }, outcome) {
  if (!sequential || lift.absolute == null) return notice("", h("p", { class: "lead" }, "Not sure yet. An arm has too few customers."));
  const { lower, upper } = sequential.liftInterval;
  const isSure = lower > 0 || upper < 0;
  // More of another outcome, such as a dismissal, may be no good news.
  const tone = outcome !== "conversion" ? "" : lower > 0 ? "good" : "bad";
  return notice(
    isSure ? tone : "warn",
    h("p", { class: "lead" }, isSure ? [`It ${lower > 0 ? "raises" : "lowers"} the rate of `, named(outcome), "."] : "Not sure yet."),
    p(`The rate differs by ${points(lift.absolute)} points. With 95% confidence: ${pointRange(sequential.liftInterval)}.`),
    hint("This interval stays valid however often you look, so it is wide at first. Those in the tables hold for one look at a planned time."),
    p(intervalBar(sequential.liftInterval, Math.max(-lower, upper))),
  );
}

/** Names a change of the holdout, and lists each phase. @type {(results: Api["Results"], key: string) => Child} */
function phaseNote({ phases, arms }, key) {
  if (phases.length < 2) return null;
  const rows = phases.map((phase) => [
    `${phase.percent}%`,
    phase.firstEnrolledAt && phase.lastEnrolledAt ? `${time(phase.firstEnrolledAt)} to ${time(phase.lastEnrolledAt)}` : "No customers yet",
    ...Object.values(phase.arms).map((arm) => `${number(arm.converted)} of ${number(arm.customers)}`),
    percent(phase.weight),
  ]);
  const [before, after] = phases.slice(-2);
  const moved = Object.values(arms).reduce((sum, arm) => sum + arm.moved, 0);
  return [
    notice(
      "",
      p(`The holdout changed from ${before.percent}% to ${after.percent}%. Customers are compared only with others of the same phase.`),
      hint(
        "Rates and revenue are weighted averages of the phases.",
        moved > 0 && ` Customers who changed arms (${number(moved)}) count where they began, so a real effect is understated.`,
      ),
    ),
    table(`Phases of ${key}`, ["Holdout", "Enrolled", "#Converted in treatment", "#Converted in control", "#Weight"], rows),
  ];
}

/** @type {(view: View, key: string, outcome: string) => Promise<Child>} */
async function experiment(view, key, outcome) {
  const { signal } = view;
  const results = await call("get", "/api/v1/experiments/{key}/results", { id: key, query: { outcome }, signal });
  const arms = Object.entries(results.arms).map(([name, arm]) => [
    label(name),
    number(arm.customers),
    number(arm.converted),
    percent(arm.rate),
    arm.rateInterval ? `${percent(arm.rateInterval.lower)} to ${percent(arm.rateInterval.upper)}` : "–",
    arm.revenuePerCustomer == null ? "–" : number(arm.revenuePerCustomer),
  ]);
  const flows = results.flows.map(({ decisionFlowKey, holdoutPercent, enabled }) =>
    hint(
      "The flow ",
      entityLink(view, "decision-flows", decisionFlowKey, "key"),
      enabled
        ? ` holds out ${holdoutPercent}% of customers as a control group. To end the experiment, edit and publish the flow.`
        : " no longer holds anybody out.",
    ),
  );
  const routing = await loadRouting(view);
  const currency = await currencySuffix(view);
  return [
    results.flows.map(({ decisionFlowKey, enabled }) => enabled && unusedNote(routing, decisionFlowKey)),
    results.complete || notice("warn", p("A part of the cluster did not answer, so some customers are missing.")),
    verdict(results, outcome),
    table(`Arms of ${key}`, ["Arm", "#Customers", "#Converted", "#Rate", "#95% interval", `#Revenue per customer${currency}`], arms),
    phaseNote(results, key),
    flows,
    results.notes.length > 0 &&
      details(
        "Notes on the method",
        results.notes.map((note) => p(note)),
      ),
  ];
}

/** @type {(view: View, model: Api["AlgorithmModel"]) => Promise<Child>} */
async function uplift({ signal }, model) {
  const { offers, leastCustomers, outcome, nextCursor } = await call("get", "/api/v1/algorithm-models/{id}/uplift", {
    id: model.id,
    query: { limit: OFFERS_LISTED },
    signal,
  });
  const range = Math.max(0, ...offers.flatMap(({ interval }) => (interval ? [-interval.lower, interval.upper] : [])));
  const rows = offers.map((offer) => {
    const putOff = offer.strata.filter(({ bucket }) => bucket === "sleeping_dog");
    return [
      offerLink(offer),
      [
        badge(...(BUCKETS[offer.bucket] ?? BUCKETS.uncertain)),
        putOff.length > 0 && h("div", { class: "soft" }, `It puts off ${putOff.length} of the model's ${offer.strata.length} groups of customers.`),
      ],
      `${number(offer.treatment.customers)} / ${number(offer.control.customers)}`,
      offer.tau == null ? "–" : points(offer.tau),
      offer.interval ? pointRange(offer.interval) : "–",
      offer.interval && intervalBar(offer.interval, range),
    ];
  });
  return [
    offers.length
      ? table(`Uplift of ${model.name}`, ["Offer", "Verdict", "#Treated / held out", "#Uplift", "#95% interval", "Interval chart"], rows)
      : p("It has counted no customer yet."),
    hint(
      "Uplift is the change in the rate of ",
      named(outcome),
      `, in points. It needs ${leastCustomers} customers in each arm.`,
      nextCursor && ` These are the first ${OFFERS_LISTED} offers.`,
    ),
  ];
}

/** @type {(view: View, outcome: string) => Promise<Child>} */
async function outcomeChoice({ signal }, outcome) {
  const { outcomes } = await call("get", "/api/v1/settings", { signal });
  const choice = select(
    "outcome",
    [...OUTCOMES, ...outcomes.map(({ key }) => key)].map((key) => [key, label(key)]),
    outcome,
  );
  choice.addEventListener("change", () => go("experiments", { outcome: choice.value }));
  return row(field("The outcome that counts", choice));
}

/** @type {ConsoleScreen} */
export const experiments = {
  path: "experiments",
  title: "Experiments",
  needs: [READ],
  render(view) {
    const outcome = view.params.get("outcome") || "conversion";
    return [
      region(view, () => outcomeChoice(view, outcome)),
      region(view, async () => {
        const [keys, models] = await Promise.all([
          experimentKeys(view),
          call("get", "/api/v1/algorithm-models", { query: { limit: 1000 }, signal: view.signal }),
        ]);
        const uplifts = models.items.filter(({ modelType }) => modelType === "uplift");
        return [
          keys.map((key) =>
            card(
              ["Experiment ", named(key)],
              region(view, () => experiment(view, key, outcome)),
            ),
          ),
          keys.length > 0 ||
            card(
              "No experiment yet",
              p(
                "Give ",
                link("a flow", "decision-flows"),
                " a holdout, or set a global holdout in ",
                link("the settings", "settings"),
                ". Proffer then compares treated customers with those who got no offer.",
              ),
            ),
          uplifts.map((model) =>
            card(
              ["Uplift by offer (model: ", named(model.name), ")"],
              region(view, () => uplift(view, model)),
            ),
          ),
        ];
      }),
    ];
  },
};
