// The cluster: how many nodes may fail, who leads what, and what moves.

import { MONITOR, OPERATE, call } from "../lib/api.js";
import { ask, badge, card, field, form, h, hint, named, notice, p, row, select, table } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { action, output, perform, region, roleHint } from "../lib/widgets.js";

const DOCTOR_TIMEOUT_MS = 120_000;

/** Says how many nodes may fail. @param {Api["Status"]} status */
export function clusterSummary({ nodes, redundancy, isReady, reasons, notice: advice, node }) {
  const down = nodes.filter(({ isUp }) => !isUp).map((known) => known.node);
  const full = nodes.filter(({ canWrite }) => !canWrite).map((known) => known.node);
  const spare =
    redundancy === "none"
      ? `No redundancy: ${nodes.length === 1 ? "this cluster has one node" : "the next failure stops decisions"}`
      : `Of ${count(nodes.length, "node")}, ${redundancy.replace(/ nodes?$/, "")} may fail`;
  return notice(
    down.length || full.length || !isReady ? "bad" : redundancy === "none" || advice ? "warn" : "good",
    h("p", { class: "lead" }, spare, down.length > 0 && `. Down: ${down.join(", ")}`, full.length > 0 && `. Disk full: ${full.join(", ")}`, "."),
    redundancy === "none" && nodes.length < 3 && p("A cluster needs three nodes to survive the loss of one."),
    isReady || p(`${node} is not ready: ${reasons.join("; ")}`),
    advice && p(`${node}: ${advice}.`),
  );
}

/** Says what is changing in a group. @param {Api["Shard"]} group */
function movement({ target, renewing, leader, lag }) {
  const behind = Object.entries(lag).filter(([, entries]) => entries !== 0);
  return [
    leader ? null : badge("bad", "no leader"),
    target && `Moving to ${target.voters.join(", ")}. `,
    renewing.length > 0 && `New replica on ${renewing.join(", ")}. `,
    behind.map(([node, entries]) => (entries == null ? `${node} does not answer. ` : `Lag on ${node}: ${number(entries)}. `)),
  ];
}

/** @type {(view: View, out: HTMLElement, reload: () => Promise<void>) => Promise<Child>} */
async function state({ signal }, out, reload) {
  const [status, { shards, pending }] = await Promise.all([call("get", "/cluster/status", { signal }), call("get", "/cluster/shards", { signal })]);
  /** @type {(node: string, verb: "drain" | "undrain") => Promise<Child>} */
  const operate = async (node, verb) => {
    if (
      verb === "drain" &&
      !(await ask(
        `Drain ${node}`,
        p(`${node} will hand over its leaderships, and its replicas if another node can take them. It keeps answering calls.`),
      ))
    )
      return false;
    return notice("good", p((await call("post", `/cluster/nodes/{node}/${verb}`, { id: node }).finally(reload)).message));
  };
  const nodes = status.nodes.map(({ node, isUp, canWrite, standing, httpAddress, zone, leads, replicas }) => [
    [h("b", {}, node), node === status.node && " (this one)"],
    [isUp && canWrite ? badge("good", "up") : badge("bad", isUp ? "disk full" : "down"), standing !== "up" && [" ", badge("warn", standing)]],
    httpAddress,
    named(zone || "–"),
    leads,
    replicas,
    standing === "up"
      ? action(`Drain ${node}`, OPERATE, out, () => operate(node, "drain"))
      : standing === "draining" && action(`Undrain ${node}`, OPERATE, out, () => operate(node, "undrain")),
  ]);
  /** @type {(group: Api["Shard"], node: string) => Child} */
  const place = ({ leader, voters, learners }, node) =>
    leader === node
      ? badge("good", "leader")
      : voters.includes(node)
        ? "voter"
        : h("span", { class: "soft" }, learners.includes(node) ? "learner" : "–");
  const groups = shards.map((group) => [group.shard, ...status.nodes.map(({ node }) => place(group, node)), movement(group)]);
  const moving = shards.filter(({ target, renewing }) => target || renewing.length).length;
  return [
    clusterSummary(status),
    card(
      "Nodes",
      table("Nodes", ["Node", "State", "Address", "Zone", "#Leads", "#Replicas", "Action"], nodes),
      roleHint("Changing the cluster", [OPERATE]),
    ),
    card(
      "Shards",
      hint(
        moving ? `${count(moving, "group")} moving.` : pending.length ? "The cluster has not settled." : "Nothing is moving.",
        " The group meta holds the catalog.",
      ),
      table("Shards", ["Shard", ...status.nodes.map(({ node }) => node), "Changes"], groups),
    ),
  ];
}

/** @type {(view: View, out: HTMLElement) => Promise<Child>} */
async function leadership({ signal }, out) {
  const { nodes, shards } = await call("get", "/cluster/status", { signal });
  /** @type {(values: string[]) => [string, string][]} */
  const options = (values) => values.map((value) => [value, value]);
  /** @param {Promise<Api["Done"]>} operation */
  const report = async (operation) => notice("good", p((await operation).message));
  return form(
    ({ shard, node }) => perform(out, () => report(call("post", "/cluster/shards/{shard}/transfer", { id: shard, body: { node } }))),
    row(
      field("Shard", select("shard", options(["meta", ...Array.from({ length: shards }, (_, shard) => String(shard))]))),
      field("New leader", select("node", options(nodes.map(({ node }) => node)))),
      h("button", {}, "Transfer"),
      action("Rebalance all", OPERATE, out, () => report(call("post", "/cluster/rebalance"))),
    ),
  );
}

async function doctor() {
  const { findings, nodes } = await call("get", "/cluster/doctor", { timeoutMs: DOCTOR_TIMEOUT_MS });
  const rows = nodes.map(({ node, answers, clockAheadMs, diskFreeBytes }) => [
    node,
    answers ? "yes" : badge("bad", "no"),
    clockAheadMs == null ? "–" : `${number(clockAheadMs)} ms`,
    diskFreeBytes == null ? "–" : `${number(diskFreeBytes / 2 ** 30)} GiB`,
  ]);
  return [
    findings.length
      ? notice(
          "bad",
          h(
            "ul",
            {},
            findings.map((finding) => h("li", {}, finding)),
          ),
        )
      : notice("good", p("The doctor found nothing wrong.")),
    table("Health of the nodes", ["Node", "Answers", "#Clock ahead", "#Free disk"], rows),
  ];
}

/** @type {ConsoleScreen} */
export const cluster = {
  path: "cluster",
  title: "Cluster",
  needs: [MONITOR],
  render(view) {
    const [out, transferred, diagnosis] = [output(), output(), output()];
    return [
      out,
      region(view, (reload) => state(view, out, reload), 2_000),
      card("Leadership", roleHint("A transfer", [OPERATE]) ?? region(view, () => leadership(view, transferred)), transferred),
      card(
        "Doctor",
        p("It compares all replicas, and checks clocks, disks and budgets. That reads every shard, so it runs only when you ask."),
        action("Run the doctor", OPERATE, diagnosis, doctor),
        roleHint("The doctor", [OPERATE]),
        diagnosis,
      ),
    ];
  },
};
