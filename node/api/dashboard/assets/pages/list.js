// @ts-check
// The searchable lists of objects.

import { mayApply } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS, WORKLOADS } from "../api/kinds.js";
import { useVolumes } from "../api/volumes.js";
import { hasChosenSize } from "../model/project.js";
import { h } from "../ui/dom.js";
import { selectedNamespace } from "../ui/router.js";
import { use } from "../ui/runtime.js";
import { table } from "../ui/table.js";
import { empty, pageHeader, pending, searchBox, tabs } from "../ui/widgets.js";
import { addNodeButton } from "./actions.js";
import { OWN_COLUMNS, newestFirst, serverColumns, workloadColumns } from "./columns.js";
import { sectionOf } from "./sections.js";
import { unprotectedCard, volumeColumns } from "./volumes.js";

/** @import { Child } from "../ui/dom.js" */

/** Milliseconds for which a list remembers its search. */
const SEARCH_LINGER = 120_000;

/** The server's columns for which the list of claims has room. A claim's own page has the others. */
const CLAIM_COLUMNS = ["Name", "Namespace", "Status", "Capacity", "Age"];

/** @param {import("../ui/table.js").Column[]} printed The server's columns. @param {string} namespace */
function claimColumns(printed, namespace) {
  const kept = printed.filter(({ title }) => CLAIM_COLUMNS.includes(title));
  const findVolume = useVolumes(namespace);
  const columns = kept.map((column) => {
    if (column.title === "Namespace") return { ...column, style: "minor muted fluid" };
    if (column.title === "Status") return { ...column, style: "minor", isFolded: true };
    if (column.title !== "Capacity") return column;
    return { ...column, cell: (/** @type {any} */ claim) => (hasChosenSize(claim, findVolume(claim.metadata)) ? column.value?.(claim) : "–") };
  });
  // The age stays the last column.
  return columns.toSpliced(-1, 0, ...volumeColumns(namespace));
}

/**
 * @param {{id: string, title: string, namespaced: boolean}} subject
 * @param {import("../ui/table.js").Column[]} columns @param {any[]} rows
 * @param {Child} state The error or loading state that replaces the table.
 */
function list({ id, title, namespaced }, columns, rows, state) {
  const section = sectionOf(id);
  const pages = section?.pages.includes(id) ? section.pages : [];
  const filter = use(`search ${id}`, () => ({ search: "" }), SEARCH_LINGER);
  const scope = namespaced && selectedNamespace() ? ` in namespace ${selectedNamespace()}` : "";
  const advice = id === "events" ? "Events appear here as they happen." : mayApply(selectedNamespace()) && h("a", { href: "#/apply" }, "Create one from YAML");
  return [
    pageHeader(
      [pages.length ? section?.title : title, !state && h("span.count", null, rows.length.toLocaleString("en"))],
      [searchBox("Search", filter), id === "nodes" && addNodeButton("primary")],
      !pages.length && section && h("a", { href: `#/${section.pages[0]}` }, section.title),
    ),
    pages.length > 1 && tabs(pages.map((page) => [KINDS[page]?.title ?? "Workloads", `#/${page}`, page === id])),
    h("section.card", null, state || table(id, columns, rows, { search: filter.search, whenEmpty: empty(`No ${title}${scope}`, advice) })),
  ];
}

/** @param {import("../api/kinds.js").Kind} kind */
export function listPage(kind) {
  const [namespace, own] = [selectedNamespace(), OWN_COLUMNS[kind.id]];
  const informer = useObjects(kind, { namespace, table: !own });
  const withNamespace = kind.namespaced && !namespace;
  const rows = kind === KINDS.events ? newestFirst(informer.items) : informer.items;
  const printed = own?.(withNamespace) ?? serverColumns(informer, withNamespace);
  const isOfClaims = kind === KINDS.persistentvolumeclaims;
  const columns = isOfClaims ? claimColumns(printed, namespace) : printed;
  return [list(kind, columns, rows, pending(informer)), isOfClaims && unprotectedCard(namespace)];
}

/** Lists the workloads of every kind that the user may read. */
export function workloadsPage() {
  const namespace = selectedNamespace();
  const informers = WORKLOADS.map((kind) => useObjects(kind, { namespace }));
  const allowed = informers.filter(({ error }) => error?.code !== 403);
  const state = (allowed.length ? allowed : informers).map(pending).find(Boolean);
  const refused = informers.filter((informer) => !allowed.includes(informer)).map(({ kind }) => kind.title);
  return [
    list({ id: "workloads", title: "workloads", namespaced: true }, workloadColumns(!namespace), allowed.flatMap(({ items }) => items), state),
    !state && refused.length > 0 && h("p.muted", null, `You do not have permission to list ${refused.join(", ")}.`),
  ];
}
