// The cluster page: problems first, then nodes and partitions, then the last hour's traffic.

import { ask } from "./api.js";
import { Chart } from "./chart.js";
import { fill, h } from "./dom.js";
import { bytes, count, span, whole } from "./format.js";
import { live, renew } from "./loading.js";
import { badge, choice, heading, note, prose, section, table } from "./parts.js";
import { tabs } from "./tabs.js";

const [CLUSTER_EVERY_MS, TRAFFIC_EVERY_MS] = [3000, 10_000];
const HEALTH = { serves: "healthy", troubled: "unhealthy", down: "down" };

/**
 * @typedef {ClusterNode & {state: string | null, in_service: boolean, faults: {cause: string, detail: string}[]}} NodeStatus
 * @typedef {Cluster["moves"][number] & {reason: string | null, bytes: Maybe}} Move
 * @typedef {{paused: boolean, moves_left: Maybe, bytes_left: Maybe, seconds_left: Maybe, waiting: string[]}} Placement
 * @typedef {{pool: string, zone: string, nodes: number, wanted: number, reasons: {detail: string}[]}} ZoneCapacity
 * @typedef {Omit<Cluster, "nodes" | "moves"> & {
 *   nodes: NodeStatus[], moves: Move[], placement: Placement | null, capacity: {zones: ZoneCapacity[]} | null
 * }} ClusterStatus
 */

export function clusterPage() {
  const [title, zones, moves, partitions] = [h("span", "", "Cluster"), h("div", "zones"), h("div"), h("div")];
  const capacity = h("div");
  const words = h("div", { class: "stack", role: "status" });
  const details = h("details", { toggle: showPartitions }, h("summary", "", "All partitions as a table"), partitions);
  /** @type {ClusterStatus | undefined} */
  let last;
  function showPartitions() {
    if (last && details.open) renew(partitions, partitionTable(last));
  }
  async function update() {
    /** @type {ClusterStatus} */
    const cluster = await ask("cluster");
    last = cluster;
    fill(title, `Cluster ${cluster.name}, as seen by node ${cluster.asked}`);
    renew(words, findings(cluster));
    renew(
      zones,
      [...new Set(cluster.nodes.map((node) => node.zone))].sort().map((name) => zone(name, cluster)),
    );
    renew(moves, movesSection(cluster));
    renew(capacity, cluster.capacity && capacitySection(cluster.capacity.zones));
    showPartitions();
  }
  const legend = note("Each tile is a partition replica. Filled tiles are leaders. C is the metadata group (catalog).");
  return [
    heading(title, "Cluster status"),
    live(CLUSTER_EVERY_MS, update),
    words,
    tabs(
      { title: "Nodes", draw: () => [moves, section("Zones and nodes", zones, legend, details), capacity] },
      { title: "Traffic", draw: traffic, sections: ["Traffic"] },
    ),
  ];
}

/** @param {ClusterStatus} cluster */
function findings({ findings, nodes, moves }) {
  if (findings.length)
    return findings.map((one) =>
      h(
        "div",
        `notice ${one.critical ? "down" : "troubled"}`,
        h("strong", "", prose(one.what), " ", one.critical && badge("requests failing", "down")),
        h("p", "", prose(one.advice)),
      ),
    );
  const serving = nodes.filter((node) => node.in_service && node.health === "serves").length;
  const moving = moves.length ? `${count(moves.length, "replica move")} in progress.` : "No replica moves in progress.";
  return h(
    "div",
    "notice serves",
    h("strong", "", "Cluster is healthy"),
    h("p", "", `${serving} of ${count(nodes.length, "node")} serving. ${moving}`),
  );
}

/** @param {ClusterStatus} cluster */
function movesSection({ moves, placement }) {
  const { paused, moves_left, bytes_left, seconds_left, waiting = [] } = placement ?? {};
  if (!moves.length && !paused && !moves_left && !waiting.length) return null;
  const rows = moves.map((move) => [
    move.partition,
    `node ${move.from}`,
    `node ${move.to}`,
    move.reason,
    move.bytes != null && bytes(move.bytes),
    move.stage,
  ]);
  const time = span((seconds_left || 1) * 1e6);
  return section(
    "Replica moves",
    paused && h("p", "", badge("paused", "troubled"), " No repair, drain or balancing move will start."),
    !!moves_left && h("p", "", `${count(moves_left, "move")} left (${bytes(bytes_left ?? 0)}), about ${time}.`),
    waiting.map((reason) => note("Waiting: ", prose(reason))),
    rows.length > 0 && table(["Partition", "From", "To", "Reason", "Size", "Stage"], rows),
  );
}

/** @param {ZoneCapacity[]} zones */
function capacitySection(zones) {
  const rows = zones.map(({ pool, zone, nodes, wanted, reasons }) => [
    pool,
    zone,
    whole(nodes),
    wanted > nodes ? badge(whole(wanted), "troubled") : whole(wanted),
    reasons[0]?.detail,
  ]);
  return section("Capacity", table(["Pool", "Zone", "Nodes", "Wanted", "Reason"], rows));
}

/** @param {string} name @param {ClusterStatus} cluster */
function zone(name, { nodes, partitions }) {
  return h(
    "div",
    "zone stack",
    h("h3", "", `Zone ${name}`),
    nodes.filter((node) => node.zone === name).map((node) => nodeCard(node, partitions)),
  );
}

/** @param {NodeStatus} node @param {Partition[]} partitions */
function nodeCard(node, partitions) {
  const tiles = partitions.map(({ partition, leader, replicas }, at) => {
    const replica = replicas.find((one) => one.node === node.node);
    if (!replica) return null;
    const title = `Partition ${partition}: ${replica.trouble ?? HEALTH[replica.health]}, ${count(replica.rows, "row")}`;
    return h("span", { class: `tile ${replica.health} ${leader === node.node ? "leads" : ""}`, title }, at ? partition : "C");
  });
  const state = node.state && node.state !== "active" && badge(node.state, "accent");
  const badges = h("span", "", state, " ", badge(HEALTH[node.health], node.in_service ? node.health : ""));
  const [used, limit] = [node.memory_used_bytes, node.memory_limit_bytes];
  return h(
    "article",
    { class: "card padded stack", "aria-label": `Node ${node.node}` },
    h(
      "div",
      "",
      h("div", "row apart", h("strong", "", `Node ${node.node}`), badges),
      h("small", "muted", [node.address, node.pool, node.version].filter(Boolean).join(" · ")),
    ),
    h("div", "tiles", tiles),
    node.faults.map(({ cause, detail }) => h("small", "muted", h("code", "", cause), " ", prose(detail.replace(`${cause}: `, "")))),
    used != null &&
      h(
        "div",
        "",
        h(
          "small",
          "row apart muted",
          h("span", "", count(node.rows, "row")),
          bytes(used),
          limit != null && ` of ${bytes(limit)}`,
        ),
        limit != null && h("progress", { value: used, max: limit, "aria-label": "Memory in use" }),
      ),
  );
}

/** @param {ClusterStatus} cluster */
function partitionTable({ partitions }) {
  const rows = partitions.map(({ partition, leader, replicas }, at) => [
    at ? partition : `${partition} (catalog)`,
    leader == null ? badge("none", "down") : `node ${leader}`,
    whole(replicas.find((one) => one.node === leader)?.rows ?? null),
    replicas.map((one) => [
      badge(`node ${one.node}: ${one.trouble ?? HEALTH[one.health]}${one.lag ? `, ${whole(one.lag)} behind` : ""}`, one.health),
      " ",
    ]),
  ]);
  return table(["Partition", "Leader", "Rows", "Replicas"], rows);
}

function traffic() {
  const charts = [
    new Chart("Latency", "ms", { latency_p50_ms: "median", latency_p99_ms: "p99" }),
    new Chart("Requests", "per second", { reads_per_s: "reads" }),
    new Chart("Errors", "per second", { errors_per_s: "rejected or failed" }),
    new Chart("Read staleness", "ms, upper bound", { age_p50_ms: "median", age_p99_ms: "p99" }),
    new Chart("Writes", "per second", { rows_written_per_s: "rows" }),
  ];
  const missing = note();
  /** @type {Traffic} */
  let last = { interval_s: 10, points: [], nodes_missing: [] };
  let minutes = 60;
  const draw = () => charts.forEach((chart) => chart.show(last, minutes));
  async function update() {
    last = await ask("cluster/traffic");
    fill(missing, last.nodes_missing.length > 0 && `Missing data from node ${last.nodes_missing.join(", ")}.`);
    draw();
  }
  const range = choice("Time range", { 5: "5 min", 15: "15 min", 60: "Last hour" }, "60", (chosen) => {
    minutes = Number(chosen);
    draw();
  });
  return section(
    "Traffic",
    h("div", "row apart", range, missing),
    live(TRAFFIC_EVERY_MS, update),
    h(
      "div",
      "charts",
      charts.map((chart) => chart.element),
    ),
  );
}
