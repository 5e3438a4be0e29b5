// @ts-check
// Sortable, searchable tables. Search and sorting cover all rows, but only one page is in the DOM.

import { collator } from "../model/format.js";
import { h } from "./dom.js";
import { use } from "./runtime.js";
import { button, empty } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/**
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: any) => string | number | undefined} [value] The value to sort and search by.
 * @property {(row: any) => Child} [cell] The content, if it is not the value.
 * @property {string} [style] Classes: `minor` is hidden on a phone, `wrap` may take several lines, and `wide` takes all free space.
 * @property {boolean} [isFolded] Whether a phone shows this `minor` column within the first `name` or `wrap` column.
 */

const PAGE_SIZE = 100;

/**
 * @param {string} id Identifies the table's sorting and page.
 * @param {Column[]} columns @param {any[]} rows
 * @param {{search?: string, whenEmpty?: Child, pageSize?: number}} options
 */
export function table(id, columns, rows, { search = "", whenEmpty, pageSize = PAGE_SIZE } = {}) {
  const state = use(`table ${id}`, () => ({ column: "", direction: 1, page: 0, search }));
  if (state.search !== search) Object.assign(state, { search, page: 0 });
  if (!rows.length) return whenEmpty;
  if (search.trim()) rows = rows.filter(matcher(columns, search));
  if (!rows.length) return empty("No matches", `Nothing matches “${search}”.`);

  const value = columns.find(({ title }) => title === state.column)?.value;
  if (value) {
    const keyed = rows.map((row) => ({ row, key: value(row) ?? "" }));
    keyed.sort(({ key: a }, { key: b }) => state.direction * (typeof a === "number" ? a - Number(b) : collator.compare(a, String(b))));
    rows = keyed.map(({ row }) => row);
  }
  state.page = Math.min(state.page, Math.ceil(rows.length / pageSize) - 1);
  const [start, end] = [state.page * pageSize, Math.min(rows.length, (state.page + 1) * pageSize)];

  const heading = (/** @type {Column} */ { title, value, style }) => {
    const isSorted = title === state.column;
    const onclick = () => Object.assign(state, { column: title, direction: isSorted ? -state.direction : 1, page: 0 });
    const order = isSorted && (state.direction > 0 ? "ascending" : "descending");
    return h("th", { key: title, scope: "col", class: style, "aria-sort": order }, value ? h("button", { type: "button", onclick }, title) : title);
  };
  const content = (/** @type {Column} */ { cell, value }, /** @type {any} */ row) => (cell ?? value)?.(row);
  const folded = columns.filter(({ isFolded }) => isFolded);
  const host = folded.length ? columns.find(({ style = "" }) => /^(name|wrap)\b/.test(style)) : undefined;
  const line = (/** @type {any} */ row) =>
    h("tr", { key: row.metadata?.uid }, columns.map((column) =>
      h("td", { class: column.style },
        content(column, row),
        column === host && h("div.folded", null, folded.map((other) => h("span", null, content(other, row)))))));
  return [
    h("div.table", null, h("table", null, h("thead", null, h("tr", null, columns.map(heading))), h("tbody", null, rows.slice(start, end).map(line)))),
    rows.length > pageSize && h("footer.pager", null,
      h("span", null, `${start + 1}–${end} of ${rows.length.toLocaleString("en")}`),
      button("Previous", () => state.page--, "small", start === 0),
      button("Next", () => state.page++, "small", end === rows.length)),
  ];
}

/**
 * Returns a predicate for the rows whose values or labels contain every word of `search`.
 * @param {Column[]} columns @param {string} search
 */
function matcher(columns, search) {
  const words = search.toLowerCase().split(/\s+/);
  return (/** @type {any} */ row) => {
    const labels = Object.entries(row.metadata?.labels ?? {}).map(([key, value]) => `${key}=${value}`);
    const values = columns.map(({ value }) => value?.(row)).filter((value) => typeof value === "string");
    const text = [...values, ...labels].join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  };
}
