// @ts-check
// The page of one object, with its actions and tabs.

import { mayOn } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { masked } from "../model/secrets.js";
import { toYaml } from "../model/yaml.js";
import { yamlBlock } from "../ui/code.js";
import { h } from "../ui/dom.js";
import { pageGuard } from "../ui/navigation.js";
import { linkTo } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { badge, button, card, empty, pageHeader, pending, tabs } from "../ui/widgets.js";
import { actionButtons } from "./actions.js";
import { hasInterruptedEdit, objectEditor } from "./editor.js";
import { logsTab } from "./logs.js";
import { observedNode, observedPod, observedWorkload } from "./observed.js";
import { usePods } from "./related.js";
import { listOf } from "./sections.js";
import { summaryTab } from "./summary.js";
import { terminalTab } from "./terminal.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */

/** @param {Kind} kind @param {KubeObject} object */
function statusOf(kind, object) {
  if (kind === KINDS.pods) return observedPod(object);
  if (kind === KINDS.nodes) return observedNode(object);
  return listOf(kind.id) === "workloads" ? observedWorkload(object) : undefined;
}

/** @param {Kind} kind @param {KubeObject} object */
function yamlTab(kind, object) {
  const state = use(`yaml ${object.metadata.uid}`, () => ({ isHidden: kind === KINDS.secrets, isEditing: hasInterruptedEdit(object) }));
  if (state.isEditing) return objectEditor(kind, object, () => (state.isEditing = false));
  const { apiVersion, kind: name, metadata, ...rest } = state.isHidden ? masked(object) : object;
  const edit = mayOn("update", kind, object) && button("Edit", () => (state.isEditing = true), "small");
  return card("Manifest", yamlBlock(toYaml({ apiVersion, kind: name, metadata, ...rest })),
    state.isHidden ? button("Reveal values", () => (state.isHidden = false), "small") : edit);
}

/**
 * Returns the object to show. A deleted one stays while its page has work that would be lost with it.
 * @param {string} key @param {KubeObject | undefined} stored @returns {KubeObject | undefined}
 */
function useShownObject(key, stored) {
  const shown = use(`shown ${key}`, () => ({ object: stored }));
  const isSame = stored?.metadata.uid === shown.object?.metadata.uid;
  if (isSame || !pageGuard()) shown.object = stored;
  return shown.object;
}

/** @param {Kind} kind @param {{namespace: string, name: string, tab: string}} route */
export function detailPage(kind, { namespace, name, tab }) {
  const informer = useObjects(kind, { namespace, fields: `metadata.name=${name}` });
  const stored = informer.items.find(({ metadata }) => metadata.name === name);
  const object = useShownObject(`${kind.id}/${namespace}/${name}`, stored);
  const crumbs = [h("a", { href: `#/${listOf(kind.id)}` }, kind === KINDS.nodes ? "Machines" : kind.title), namespace && h("span", null, namespace)];
  if (!object) {
    const missing = empty(`${kind.kind} ${name} does not exist`, "It may have been deleted.");
    return [pageHeader(name, null, crumbs), h("section.card", null, pending(informer) || missing)];
  }
  const isDeleted = object !== stored;
  const status = statusOf(kind, object);
  const related = usePods(kind.id, object);
  /** @type {{id: string, label: string, isOffered: boolean, view: () => import("../ui/dom.js").Child}[]} */
  const views = [{ id: "", label: "Summary", isOffered: true, view: () => summaryTab(kind, object, status, related) }];
  if (related && (kind === KINDS.pods || listOf(kind.id) === "workloads")) {
    // The pods of a workload change, so it takes a permission for all pods of the namespace.
    const pod = kind === KINDS.pods ? object : { metadata: { namespace } };
    const logs = () => pending(related.informer) || logsTab(object, related.pods);
    const terminal = () => pending(related.informer) || terminalTab(object, related.pods);
    views.push({ id: "logs", label: "Logs", isOffered: mayOn("get", KINDS.pods, pod, "log"), view: logs });
    views.push({ id: "terminal", label: "Terminal", isOffered: mayOn("create", KINDS.pods, pod, "exec"), view: terminal });
  }
  views.push({ id: "yaml", label: "YAML", isOffered: true, view: () => yamlTab(kind, object) });
  // A link to a tab that is not offered still opens it, so that the node's refusal is shown.
  const current = views.find(({ id }) => id === tab) ?? views[0];
  const offered = views.filter((view) => view.isOffered || view === current);
  const headline = [name, isDeleted ? badge({ tone: "bad", label: "Deleted" }) : status && badge(status)];
  return [
    pageHeader(headline, !isDeleted && actionButtons(kind, object), crumbs),
    tabs(offered.map(({ id, label }) => [label, linkTo(kind, object.metadata, id), id === current.id])),
    current.view(),
  ];
}
