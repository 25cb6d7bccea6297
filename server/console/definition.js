// The page of a feature group, a view or a feature.

import { aggregateOfFeature, aggregateTable } from "./aggregates.js";
import { ask, Problem, query } from "./api.js";
import { reportSections } from "./causes.js";
import { definitionActions } from "./changes.js";
import { h } from "./dom.js";
import { example } from "./example.js";
import { filterLink } from "./find.js";
import { ago, short, span, whole } from "./format.js";
import { ownProblems } from "./health.js";
import { historyOfGroup } from "./history.js";
import { lineagePicture } from "./lineage.js";
import { later, live, renew } from "./loading.js";
import { loadsOfGroup } from "./loads.js";
import { loggedView, logOfView } from "./logging.js";
import { ownerOf } from "./owners.js";
import { badge, heading, link, note, pairs, prose, section, table } from "./parts.js";
import { sourcesOfGroup } from "./sources.js";
import { comparison, distribution, featureTable, trainingSets } from "./statistics.js";
import { tabs } from "./tabs.js";
import { trendsOfFeature, trendsOfView } from "./trends.js";

const FACTS_EVERY_MS = 10_000;

/** @param {Kind} kind @param {string} name @param {URLSearchParams} parameters @param {string} featureName */
export async function definitionPage(kind, name, parameters, featureName = "") {
  const path = `${kind}s/${name}`;
  /** @type {[Description, import("./statistics.js").Comparison, Child]} */
  const [described, compared, logging] = await Promise.all([
    ask(path),
    comparison({ [kind]: name, feature: featureName }, parameters),
    kind === "view" && logOfView(name),
  ]);
  const feature = described.features.find((one) => one.name === featureName);
  if (featureName && !feature) throw new Problem(404, `Feature ${featureName} of ${name} not found or not visible.`);
  const [project, own] = name.split("/");
  const place = feature
    ? ["Feature of ", link("group", name)]
    : [kind === "group" ? "Feature group in " : "Feature view in ", link("project", project)];
  const lineage = async () => lineagePicture(await ask(`${path}/lineage?${query({ feature: featureName })}`));
  const scope = { [kind]: name };
  const isGroup = kind === "group" && !feature;
  const overview = () => [
    ownProblems(scope, featureName),
    feature && [aggregateOfFeature(described, feature), distribution(path, feature, compared)],
    !described.unserved && later(() => example(kind, described, feature)),
    section("Statistics", liveFacts(kind, path, featureName)),
  ];
  const features = () => [
    described.features.length > 0 && featureTable(kind, described, compared),
    aggregateTable(described),
    described.on_demand.length > 0 && onDemandFeatures(described),
    described.links.length > 0 && chainedLookups(described),
    described.hidden.length > 0 && hiddenFeatures(described),
  ];
  function health() {
    const causes = reportSections(described, featureName);
    return [ownProblems(scope, featureName, causes.show), causes.places];
  }
  return [
    h(
      "div",
      "stack",
      heading(place, feature?.name ?? own, (feature ?? described).description),
      described.deprecated && h("p", "notice troubled", described.deprecated),
      described.unserved && h("p", "notice troubled", prose(`Not served: ${described.unserved}.`)),
      summary(described, feature, { Logging: logging, "Log of": await loggedView(described) }),
      definitionActions(kind, described, feature),
    ),
    tabs(
      { title: "Overview", draw: overview },
      !feature && {
        title: "Features",
        draw: features,
        sections: ["Features", "Aggregates", "On-demand features", "Chained lookups", "Hidden features"],
      },
      (kind === "view" || feature?.may_read) && {
        title: "Trends",
        draw: () => (feature ? trendsOfFeature(feature, compared) : trendsOfView(described, compared)),
        sections: ["Trends"],
      },
      { title: "Health", draw: health, sections: ["Freshness", "Coverage", "Checks"] },
      isGroup && { title: "Ingestion", draw: () => [sourcesOfGroup(name), loadsOfGroup(name)], sections: ["Sources", "Loads"] },
      isGroup && { title: "History", draw: () => historyOfGroup(described), sections: ["History"] },
      kind === "view" && { title: "Training sets", draw: () => trainingSets(name, compared), sections: ["Training sets"] },
      { title: "Lineage", draw: () => section("Lineage", later(lineage)), sections: ["Lineage"] },
    ),
  ];
}

/** @param {Description} described @param {Feature | undefined} feature @param {Record<string, Child>} more */
function summary(described, feature, more) {
  const { owner, tags } = feature ?? described;
  const terms = {
    Type: feature && h("code", "", feature.type),
    Owner: ownerOf(owner, described.name, (name) => filterLink("owner", name)),
    Cluster: described.cluster,
    Entity: described.entity && link("entity", described.entity),
    Keys: h("code", "", described.keys.map((key) => key.name).join(", ")),
    Inputs: described.inputs.length > 0 && h("code", "", described.inputs.map(({ name, type }) => `${name} ${type}`).join(", ")),
    TTL: described.ttl_us && span(described.ttl_us),
    ...more,
    Tags: tags.length > 0 && tags.map((tag) => [filterLink("tag", tag, badge(tag)), " "]),
    Privacy: feature?.personal && badge("personal", "troubled"),
  };
  return pairs(terms, "summary");
}

/** @param {Description} described */
function onDemandFeatures(described) {
  const rows = described.on_demand.map((one) => [
    one.name,
    h("code", "", one.type),
    h("code", "value", one.expression),
    one.description,
  ]);
  return section("On-demand features", table(["Feature", "Type", "Expression", "Description"], rows));
}

/** @param {Description} described */
function chainedLookups({ links }) {
  const rows = links.map((one) => [one.entity, h("code", "", one.key), h("code", "", one.feature)]);
  return section("Chained lookups", table(["Entity", "Key column", "From feature"], rows));
}

/** @param {Description} described */
function hiddenFeatures({ hidden }) {
  const rows = hidden.map((one) => [
    [link("feature", `${one.group}.${one.feature}`, one.name), " ", one.personal && badge("personal", "troubled")],
    h("code", "", one.type),
    link("group", one.group),
  ]);
  return section("Hidden features", note("Read for keys and expressions, but not returned."), table(["Name", "Type", "Feature group"], rows));
}

/** @param {Kind} kind @param {string} path @param {string} feature */
function liveFacts(kind, path, feature) {
  const place = h("div", "stack");
  async function update() {
    /** @type {Facts} */
    const facts = await ask(`${path}/facts`);
    const readers = facts.readers.map((one) => [one.who, one.view || "–", short(one.reads_per_s), `${span(one.idle_us)} ago`]);
    renew(
      place,
      pairs({ ...(kind === "group" && rowFacts(facts, feature)), "Reads per second": short(facts.reads_per_s) }, "card figures"),
      !facts.complete && note("Some nodes did not respond, so these figures may be too low."),
      readers.length > 0 && table(["Read by", "View", "Reads per second", "Last read"], readers),
    );
  }
  return [live(FACTS_EVERY_MS, update), place];
}

/** @param {Facts} facts @param {string} feature */
function rowFacts(facts, feature) {
  // If the newest event is old, the target is missed. A recent one does not prove that it is met.
  const isMet = facts.fresh && facts.freshness?.find((target) => !target.feature)?.fresh;
  const verdict = isMet != null && (isMet ? badge("met", "serves") : badge("missed", "troubled"));
  return {
    Rows: whole(facts.rows),
    "Newest event": ago(facts.newest_event_us),
    "Last write": ago(facts.last_write_us),
    "Freshness target": !feature && facts.freshness_us && [span(facts.freshness_us), " ", verdict],
    "Null rate (sampled)": Object.hasOwn(facts.null_shares, feature) && `${short(facts.null_shares[feature] * 100)} %`,
  };
}
