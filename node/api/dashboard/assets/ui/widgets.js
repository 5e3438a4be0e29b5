// @ts-check
// Small elements that several pages share.

import { kindOf } from "../api/kinds.js";
import { age } from "../model/format.js";
import { h } from "./dom.js";
import { icon } from "./icons.js";
import { linkTo } from "./router.js";

/** @import { Child } from "./dom.js" */
/** @import { Informer } from "../api/informer.js" */

/** @param {import("../model/status.js").Status} status */
export const badge = ({ tone, label }) => h("span.badge", { class: tone }, label);

/** @param {string} label @param {() => unknown} onclick @param {string} [style] @param {boolean} [disabled] */
export const button = (label, onclick, style, disabled) => h("button.button", { key: label, type: "button", class: style, onclick, disabled }, label);

/** @param {string} label @param {any} state @param {string} field The boolean in `state`. */
export const checkbox = (label, state, field) =>
  h("label.check", { key: field }, h("input", { type: "checkbox", checked: state[field], onchange: () => (state[field] = !state[field]) }), label);

/**
 * @param {string} label @param {string[][]} options Values and their labels.
 * @param {string} value @param {(value: string) => void} select
 */
export const dropdown = (label, options, value, select) =>
  h("select", { key: label, "aria-label": label, value, onchange: (/** @type {any} */ event) => select(event.target.value) },
    options.map(([option, text = option]) => h("option", { key: option, value: option }, text)));

/** @param {string} label @param {{search: string}} state */
export const searchBox = (label, state) =>
  h("label.search", null, icon("search"),
    h("input", {
      type: "search", placeholder: label, "aria-label": label, value: state.search, spellcheck: "false",
      oninput: (/** @type {any} */ event) => (state.search = event.target.value),
    }),
    h("kbd", { "aria-hidden": "true" }, "/"));

/** @param {string} title @param {Child} content @param {Child} [tools] */
export const card = (title, content, tools) => h("section.card", { key: title }, h("header", null, h("h2", null, title), tools), content);

/** @param {Child} title @param {Child} [tools] @param {Child} [above] */
export const pageHeader = (title, tools, above) =>
  h("header.page-header", null, h("div.titles", null, above && h("div.crumbs", null, above), h("h1", null, title)), h("div.tools", null, tools));

/** @param {[string, string, boolean][]} links The label, the target and whether it is the current page. */
export const tabs = (links) =>
  h("nav.tabs", { "aria-label": "Sections" }, links.map(([label, href, isCurrent]) => h("a", { key: label, href, "aria-current": isCurrent && "page" }, label)));

/** @param {[string, Child][]} rows Rows without a value are omitted. */
export function facts(rows) {
  const shown = rows.filter(([, value]) => value === 0 || (value && !(Array.isArray(value) && !value.length)));
  return h("dl.facts", null, shown.map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))));
}

/** @param {Record<string, string>} [labels] */
export const chips = (labels = {}) => Object.entries(labels).map(([key, value]) => h("span.chip", null, value ? `${key}=${value}` : key));

/** @param {string} image A line may end after each part of its path, and before its tag. */
export const imageName = (image) => image.split(/(?<=\/)|(?=[:@][^/]*$)/).map((part) => h("span.whole", null, part));

/** @param {string | undefined} timestamp */
export const ago = (timestamp, suffix = "") => timestamp && h("time", { datetime: timestamp, title: timestamp }, age(timestamp, Date.now()), suffix);

/**
 * Links to an object if its kind has a page.
 * @param {{kind: string, apiVersion?: string, namespace?: string, name: string}} reference
 */
export function objectLink(reference, label = reference.name) {
  const kind = kindOf(reference);
  return kind && reference.name ? h("a", { href: linkTo(kind, reference) }, label) : label;
}

/** @param {number} fraction @param {string} [tone] */
export const meter = (fraction, tone) =>
  h("span.meter", { class: tone }, h("span", { style: { width: `${Math.min(100, 100 * fraction || 0).toFixed(1)}%` } }));

/** @param {number} fraction The used part of a resource. The meter turns red when little is left. */
export const usageMeter = (fraction) => meter(fraction, fraction > 0.9 ? "bad" : "");

/** @param {string} title @param {Child} [detail] */
export const empty = (title, detail) => h("div.empty", null, h("strong", null, title), detail && h("p", null, detail));

/** @param {any} error @param {string} [advice] */
export const failure = (error, advice) =>
  h("div.failure", { role: "alert" }, icon("alert"), h("div", null,
    h("strong", null, error.code === 403 ? "You do not have permission" : "The request failed"),
    h("p", null, error.message), advice && h("p", null, advice)));

export const loading = () => h("div.loading", { role: "status" }, "Loading…");

/**
 * Returns the error or the loading state of an informer that has no data yet.
 * @param {Informer} informer
 */
export function pending({ isLoaded, error, kind, query }) {
  if (isLoaded && error?.code !== 403) return null;
  const mayNarrow = error?.code === 403 && kind.namespaced && !query.namespace;
  return error ? failure(error, mayNarrow ? "Select a namespace to which you have access." : undefined) : loading();
}
