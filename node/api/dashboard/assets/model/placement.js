// @ts-check
// The nodes that a workload's own constraints allow.

/** @import { KubeObject } from "../api/kinds.js" */

/** @param {{operator: string, values?: string[]}} requirement @param {string | undefined} value */
function isMet({ operator, values = [] }, value) {
  if (operator === "Exists") return value !== undefined;
  if (operator === "DoesNotExist") return value === undefined;
  if (operator === "Gt") return Number(value) > Number(values[0]);
  if (operator === "Lt") return Number(value) < Number(values[0]);
  return (value !== undefined && values.includes(value)) === (operator === "In");
}

/** @param {KubeObject} workload @param {KubeObject} node Returns whether its node selector and its required affinity match. */
export function allowsNode({ spec }, { metadata: { name, labels = {} } }) {
  const { nodeSelector = {}, affinity } = spec.template.spec;
  const terms = affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms;
  const matches = (/** @type {any} */ { matchExpressions = [], matchFields = [] }) =>
    matchExpressions.every((/** @type {any} */ expression) => isMet(expression, labels[expression.key])) &&
    matchFields.every((/** @type {any} */ field) => isMet(field, name));
  return Object.entries(nodeSelector).every(([key, value]) => labels[key] === value) && (!terms || terms.some(matches));
}
