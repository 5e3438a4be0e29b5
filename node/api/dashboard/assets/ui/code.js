// @ts-check
// Highlighted YAML, unified diffs, and the field in which code is edited.

import { h } from "./dom.js";

/** Text with more lines is shown without highlighting. */
const MAX_LINES = 5000;

/** @param {string} text @param {string} label @param {(line: string) => import("./dom.js").VNode} highlight */
function block(text, label, highlight) {
  const lines = text.trimEnd().split("\n");
  return h("pre.code", { tabindex: "0", role: "region", "aria-label": label }, lines.length > MAX_LINES ? text : lines.map(highlight));
}

/** @param {string} text */
export const yamlBlock = (text) =>
  block(text, "YAML", (line) => {
    const [, prefix, key, rest] = /^([ -]*)([\w./-]+):( .*|)$/.exec(line) ?? [];
    return h("div.numbered", null, key ? [prefix, h("span.key", null, key), `:${rest}`] : line || " ");
  });

/** @param {string} text */
export const diffBlock = (text) =>
  block(text, "Changes", (line) => {
    const style = /^(--- now|\+\+\+ applied)\//.test(line) ? "file" : { "+": "added", "-": "removed", "@": "hunk" }[line[0]];
    return h("div", { class: style }, line || " ");
  });

/**
 * Returns a text area with line numbers.
 * @param {any} state @param {string} field The text in `state`.
 * @param {{label: string, placeholder?: string, minimumRows?: number}} options
 */
export function codeEditor(state, field, { label, placeholder, minimumRows = 0 }) {
  const lines = state[field].split("\n").length;
  return h("div.editor", null,
    h("pre.gutter", { "aria-hidden": "true" }, Array.from({ length: lines }, (_, index) => index + 1).join("\n")),
    h("textarea", {
      "aria-label": label, placeholder, value: state[field],
      rows: String(Math.max(lines + 1, minimumRows)), wrap: "off", spellcheck: "false", autocapitalize: "off",
      oninput: (/** @type {any} */ event) => (state[field] = event.target.value),
    }));
}
