// @ts-check
// The page of one object, with its actions and tabs.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { masked } from "../model/secrets.js";
import { memberOf, nodeStatus, podStatus, workloadStatus } from "../model/status.js";
import { toYaml } from "../model/yaml.js";
import { yamlBlock } from "../ui/code.js";
import { h } from "../ui/dom.js";
import { linkTo } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { badge, button, card, empty, pageHeader, pending, tabs } from "../ui/widgets.js";
import { actionButtons } from "./actions.js";
import { objectEditor } from "./editor.js";
import { logsTab } from "./logs.js";
import { usePods } from "./related.js";
import { listOf } from "./sections.js";
import { summaryTab } from "./summary.js";
import { terminalTab } from "./terminal.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */

/** @param {Kind} kind @param {KubeObject} object */
function statusOf(kind, object) {
  if (kind === KINDS.pods) return podStatus(object);
  if (kind === KINDS.nodes) return nodeStatus(object, memberOf(useHealth().cluster, object));
  return listOf(kind.id) === "workloads" ? workloadStatus(object) : undefined;
}

/** @param {Kind} kind @param {KubeObject} object */
function yamlTab(kind, object) {
  const state = use(`yaml ${object.metadata.uid}`, () => ({ isHidden: kind === KINDS.secrets, isEditing: false }));
  if (state.isEditing) return objectEditor(kind, object, () => (state.isEditing = false));
  const { apiVersion, kind: name, metadata, ...rest } = state.isHidden ? masked(object) : object;
  return card("Manifest", yamlBlock(toYaml({ apiVersion, kind: name, metadata, ...rest })),
    state.isHidden ? button("Reveal values", () => (state.isHidden = false), "small") : button("Edit", () => (state.isEditing = true), "small"));
}

/** @param {Kind} kind @param {{namespace: string, name: string, tab: string}} route */
export function detailPage(kind, { namespace, name, tab }) {
  const informer = useObjects(kind, { namespace, fields: `metadata.name=${name}` });
  const object = informer.items.find(({ metadata }) => metadata.name === name);
  const crumbs = [h("a", { href: `#/${listOf(kind.id)}` }, kind.title), namespace && h("span", null, namespace)];
  if (!object) {
    const missing = empty(`${kind.kind} ${name} does not exist`, "It may have been deleted.");
    return [pageHeader(name, null, crumbs), h("section.card", null, pending(informer) || missing)];
  }
  const status = statusOf(kind, object);
  const related = usePods(kind.id, object);
  /** @type {[string, string, () => import("../ui/dom.js").Child][]} */
  const views = [["", "Summary", () => summaryTab(kind, object, status, related)]];
  if (related && (kind === KINDS.pods || listOf(kind.id) === "workloads")) {
    views.push(["logs", "Logs", () => pending(related.informer) || logsTab(object, related.pods)]);
    views.push(["terminal", "Terminal", () => pending(related.informer) || terminalTab(object, related.pods)]);
  }
  views.push(["yaml", "YAML", () => yamlTab(kind, object)]);
  const [current, , view] = views.find(([id]) => id === tab) ?? views[0];
  return [
    pageHeader([name, status && badge(status)], actionButtons(kind, object), crumbs),
    tabs(views.map(([id, label]) => [label, linkTo(kind, object.metadata, id), id === current])),
    view(),
  ];
}
