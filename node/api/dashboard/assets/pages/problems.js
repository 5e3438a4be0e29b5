// @ts-check
// The list of problems.

import { useHealth } from "../api/health.js";
import { kindOf } from "../api/kinds.js";
import { useProblems } from "../api/problems.js";
import { count } from "../model/format.js";
import { h } from "../ui/dom.js";
import { icon } from "../ui/icons.js";
import { projectLink } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { ago, badge, button, objectLink } from "../ui/widgets.js";
import { explanation } from "./explanation.js";

/** @import { Problem } from "../api/problems.js" */

/** The number of problems that are listed at first, and the number that each click adds. */
const [LISTED, MORE] = [5, 50];

/** Shows the parts of a message that are between backticks as code. @param {string} message */
export const withCode = (message) => message.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", null, part) : part));

/** @param {Problem} problem Names its project and its service, or else its object. */
function subjectOf({ object, project, service }) {
  if (project && object.namespace) {
    return [h("a", { href: projectLink({ namespace: object.namespace, name: project }) }, project), service && ` / ${service}`];
  }
  const name = [object.namespace, object.name].filter(Boolean).join("/");
  return [h("span.muted", null, `${object.kind} `), objectLink(object, name)];
}

/** @param {Problem} problem @param {Set<string>} explained The keys of the problems whose explanations are open. */
function row(problem, explained) {
  const { object, reason, service, port, host, severity, cause, hint, since } = problem;
  const key = JSON.stringify([object.kind, object.namespace, object.name, reason, service, port, host]);
  const isOpen = explained.has(key);
  const toggle = () => (isOpen ? explained.delete(key) : explained.add(key));
  return h("li.problem", { key },
    h("div.headline", null,
      h("span.subject", null, subjectOf(problem)),
      badge({ tone: severity === "warning" ? "busy" : "bad", label: reason }),
      since && h("span.muted", null, "for ", ago(since)),
      kindOf(object) && h("button.why", { type: "button", "aria-expanded": String(isOpen), onclick: toggle }, "Why", icon("chevron"))),
    h("p.cause", null, withCode(cause)),
    hint && h("p.hint.muted", null, withCode(`Hint: ${hint}`)),
    isOpen && explanation(object, reason));
}

/**
 * Returns up to `limit` problems in their order, as `select_fairly` of `proto/src/rpc/problem.rs` chooses them.
 * @param {Problem[]} problems @param {number} limit
 */
function selectFairly(problems, limit) {
  const counts = /** @type {Map<string | undefined, number>} */ (new Map());
  const ranked = problems.map((problem) => {
    const { kind, namespace } = problem.object;
    if (!namespace && (kind === "Cluster" || kind === "Node")) return { problem, turn: 0 };
    const turn = (counts.get(namespace) ?? 0) + 1;
    counts.set(namespace, turn);
    return { problem, turn };
  });
  ranked.sort((one, other) => one.turn - other.turn);
  const chosen = new Set(ranked.slice(0, limit).map(({ problem }) => problem));
  return problems.filter((problem) => chosen.has(problem));
}

/** @param {Problem[]} problems */
function problemCard(problems) {
  const state = use("problems", () => ({ explained: /** @type {Set<string>} */ (new Set()), limit: LISTED }));
  const hidden = problems.length - state.limit;
  const hasErrors = problems.some(({ severity }) => severity !== "warning");
  return h("section.card.problems", { key: "problems", class: hasErrors ? "bad" : "busy" },
    h("header", null, icon("alert"), h("h2", null, count(problems.length, "problem"))),
    h("ul", null, selectFairly(problems, state.limit).map((problem) => row(problem, state.explained))),
    hidden > 0 && h("footer.pager", null, button(`Show more (${hidden})`, () => (state.limit += MORE), "small")));
}

/** @param {import("../model/project.js").Project} project */
export function projectProblemsCard({ namespace, name }) {
  const own = useProblems().value?.problems.filter(({ object, project }) => object.namespace === namespace && project === name) ?? [];
  return own.length > 0 && problemCard(own);
}

/**
 * Returns the problems of the cluster and of a namespace, and whether there are known to be none.
 * @param {string} namespace An empty string stands for all namespaces.
 * @returns {{isHealthy: boolean, content: import("../ui/dom.js").Child}}
 */
export function problemsIn(namespace) {
  const health = useHealth();
  const { value: list, error } = useProblems();
  const isInScope = (/** @type {Problem} */ { object }) => !namespace || !object.namespace || object.namespace === namespace;
  const problems = list?.problems.filter(isInScope) ?? [];

  const notes = (list?.unchecked ?? []).map((phrase) => `Not checked: ${phrase}`);
  if (list?.omitted) notes.push(`The list omits ${count(list.omitted, "further problem")}.`);
  // The banner already reports a lost connection.
  if (error && health.state !== "offline") notes.push(`Failed to list the problems: ${error.message}`, ...(health.cluster?.alarms ?? []));

  return {
    isHealthy: list !== undefined && !problems.length && !list.omitted && health.state === "live",
    content: [
      problems.length > 0 && problemCard(problems),
      notes.length > 0 && h("div.unchecked.muted", null, notes.map((note) => h("p", null, note))),
    ],
  };
}
