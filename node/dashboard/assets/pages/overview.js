// @ts-check
// The overview: problems, fault tolerance, the nodes with their pods, and recent events.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS, WORKLOADS, kindOf } from "../api/kinds.js";
import { count } from "../model/format.js";
import { findProblems, problemKey } from "../model/problems.js";
import { memberOf, nodeStatus, podStatus, workloadStatus } from "../model/status.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";
import { selectedNamespace } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { table } from "../ui/table.js";
import { badge, button, card, empty, objectLink, pageHeader, pending } from "../ui/widgets.js";
import { addNode } from "./actions.js";
import { eventColumns, newestFirst } from "./columns.js";
import { explanation } from "./explanation.js";
import { legend, nodeMap } from "./node-map.js";

/** @import { Child } from "../ui/dom.js" */
/** @import { Problem } from "../model/problems.js" */

/** The number of problems that are explained without a click, and the number that are listed at first. */
const [EXPLAINED, LISTED] = [2, 5];
const RECENT_EVENTS = 8;

/** @param {Problem[]} problems @param {string[]} alarms */
function problemList(problems, alarms) {
  const state = use("problems", () => ({ toggled: new Map(), limit: LISTED }));
  const row = (/** @type {Problem} */ problem, /** @type {number} */ index) => {
    const key = problemKey(problem);
    const isOpen = kindOf(problem) && (state.toggled.get(key) ?? index < EXPLAINED);
    return h("li.problem", { key },
      h("div.headline", null,
        h("span.subject", null, h("span.muted", null, `${problem.kind} `), objectLink(problem, [problem.namespace, problem.name].filter(Boolean).join("/"))),
        badge({ tone: "bad", label: problem.summary }),
        kindOf(problem) && h("button.why", { type: "button", "aria-expanded": String(isOpen), onclick: () => state.toggled.set(key, !isOpen) }, "Why", icon("chevron"))),
      isOpen && explanation(problem, problem.summary));
  };
  return h("section.card.problems", null,
    h("header", null, icon("alert"), h("h2", null, count(problems.length + alarms.length, "problem"))),
    h("ul", null, alarms.map((alarm) => h("li.problem", { key: alarm }, alarm)), problems.slice(0, state.limit).map(row)),
    problems.length > state.limit && h("footer.pager", null, button(`Show more (${problems.length - state.limit})`, () => (state.limit += 50), "small")));
}

/** @param {string} title @param {string} href @param {Child} value @param {Child} detail @param {string} [tone] */
const stat = (title, href, value, detail, tone) =>
  h("a.stat", { key: title, href, class: tone }, h("span.muted", null, title), h("strong", null, value), h("span.detail", null, detail));

/** @param {import("../api/health.js").Health} health */
function tolerance({ state, cluster }) {
  const title = "Fault tolerance";
  if (state === "no-quorum") return stat(title, "#/nodes", "No quorum", "Writes are blocked", "bad");
  if (state !== "live" || !cluster) return stat(title, "#/nodes", "–", state === "live" ? "You do not have permission" : "Unknown");
  const headline = `Survives ${cluster.tolerates ? count(cluster.tolerates, "failure") : "no failure"}`;
  return stat(title, "#/nodes", headline, `Tolerates ${cluster.tolerance}`, cluster.tolerates ? "ok" : "busy");
}

/**
 * @param {string} title @param {boolean} isLoaded
 * @param {import("../model/status.js").Status[]} statuses Those at rest do not count.
 */
function readiness(title, isLoaded, statuses) {
  const href = `#/${title.toLowerCase()}`;
  if (!isLoaded) return stat(title, href, "–", "Unknown");
  const number = (/** @type {string} */ tone) => statuses.filter((status) => status.tone === tone).length;
  const active = statuses.length - number("idle");
  const others = [...Map.groupBy(statuses.filter(({ tone }) => tone === "busy" || tone === "bad"), ({ label }) => label)];
  const detail = others.map(([label, group]) => `${group.length}\u00a0${label}`).join(", ") || (active ? "All ready" : "None running");
  return stat(title, href, [number("ok").toLocaleString("en"), h("small", null, ` / ${active.toLocaleString("en")} ready`)], detail);
}

export function overviewPage() {
  const namespace = selectedNamespace();
  const health = useHealth();
  const { cluster } = health;
  const [nodes, pods, events] = [KINDS.nodes, KINDS.pods, KINDS.events].map((kind) => useObjects(kind, { namespace }));
  const controllers = WORKLOADS.map((kind) => useObjects(kind, { namespace }));
  const workloads = controllers.flatMap(({ items }) => items);
  const problems = findProblems({ nodes: nodes.items, pods: pods.items, workloads, cluster }, Date.now());
  const alarms = cluster?.alarms ?? [];
  const hasProblems = problems.length + alarms.length > 0;
  const statuses = nodes.items.map((node) => nodeStatus(node, memberOf(cluster, node)));
  const lost = new Set(nodes.items.filter((_, index) => statuses[index].label === "Unreachable").map((node) => node.metadata.name));
  /** @returns {import("../model/status.js").Status} */
  const observed = (/** @type {any} */ pod) => (lost.has(pod.spec.nodeName) && podStatus(pod).tone !== "idle" ? { tone: "bad", label: "Unreachable" } : podStatus(pod));
  const isHealthy = !hasProblems && pods.isLoaded && health.state === "live";
  return [
    pageHeader(["Overview", isHealthy && badge({ tone: "ok", label: "No problems" })], button("Add a node", addNode)),
    hasProblems && problemList(problems, alarms),
    h("div.stats", null,
      tolerance(health),
      readiness("Nodes", nodes.isLoaded, statuses),
      readiness("Workloads", controllers[0].isLoaded, workloads.map(workloadStatus)),
      readiness("Pods", pods.isLoaded, pods.items.map(observed))),
    [cluster?.next, ...(cluster?.waits ?? [])].filter(Boolean).map((text) => h("p.muted", { key: text }, `Membership: ${text}`)),
    h("div.map-header", null, h("h2", null, "Nodes and pods"), legend()),
    pending(pods) || (!nodes.error && pending(nodes)) || nodeMap(nodes.items, pods.items, cluster),
    card("Recent events",
      pending(events) || table("recent", eventColumns(true), newestFirst(events.items).slice(0, RECENT_EVENTS), { whenEmpty: empty("No events") }),
      h("a", { href: "#/events" }, "All events")),
  ];
}
