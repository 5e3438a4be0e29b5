// @ts-check
// The sections of the navigation, and the lists that each one has.

import { KINDS, WORKLOADS } from "../api/kinds.js";

/** @typedef {{title: string, icon: Parameters<typeof import("../ui/icons.js").icon>[0], pages: string[]}} Section */

/** @type {Section[]} */
export const MAIN_SECTIONS = [
  { title: "Applications", icon: "projects", pages: ["", "projects"] },
  { title: "Machines", icon: "nodes", pages: ["nodes"] },
  { title: "Backups", icon: "backups", pages: ["backups"] },
  { title: "Settings", icon: "settings", pages: ["settings"] },
];

/** @type {Section[]} */
export const KUBERNETES_SECTIONS = [
  { title: "Overview", icon: "overview", pages: ["overview"] },
  { title: "Workloads", icon: "workloads", pages: ["workloads", "horizontalpodautoscalers", "poddisruptionbudgets"] },
  { title: "Pods", icon: "pods", pages: ["pods"] },
  { title: "Services", icon: "services", pages: ["services", "networkpolicies"] },
  { title: "Ingresses", icon: "ingresses", pages: ["ingresses"] },
  { title: "Volumes", icon: "volumes", pages: ["persistentvolumeclaims", "persistentvolumes", "storageclasses"] },
  { title: "Config", icon: "config", pages: ["configmaps", "secrets", "serviceaccounts", "resourcequotas", "namespaces"] },
  { title: "Custom resources", icon: "custom", pages: ["customresourcedefinitions"] },
  { title: "Events", icon: "events", pages: ["events"] },
];

/** @param {string} page @returns {string} The list that shows the objects of a page's kind. */
export const listOf = (page) => ([...WORKLOADS, KINDS.replicasets].some(({ id }) => id === page) ? "workloads" : page);

/** @param {string} page */
export function sectionOf(page) {
  const list = page.includes(".") ? "customresourcedefinitions" : listOf(page);
  return [...MAIN_SECTIONS, ...KUBERNETES_SECTIONS].find(({ pages }) => pages.includes(list));
}
