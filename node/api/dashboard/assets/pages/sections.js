// @ts-check
// The sections of the navigation, and the lists that each one has.

import { KINDS, WORKLOADS } from "../api/kinds.js";

/** @typedef {{title: string, icon: Parameters<typeof import("../ui/icons.js").icon>[0], pages: string[]}} Section */

/** @type {Section[]} */
export const SECTIONS = [
  { title: "Overview", icon: "overview", pages: [""] },
  { title: "Projects", icon: "projects", pages: ["projects"] },
  { title: "Nodes", icon: "nodes", pages: ["nodes"] },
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
  return SECTIONS.find(({ pages }) => pages.includes(list));
}
