// @ts-check
// Routes, which are kept in the URL's fragment: `#/RESOURCE/NAMESPACE/NAME/TAB?PARAMETERS`. A service's page is
// within its project, at `#/projects/NAMESPACE/NAME/services/SERVICE/TAB`.

/** @import { Kind } from "../api/kinds.js" */

/** The namespace segment of a cluster-scoped object. */
const NO_NAMESPACE = "-";

/** @param {string} hash */
export function parseRoute(hash) {
  const [path, query] = hash.slice(2).split("?");
  // Unlike `decodeURIComponent`, this decoder accepts any text.
  const decode = (/** @type {string} */ segment) => new URLSearchParams(`=${segment}`).get("") ?? "";
  const [page = "", namespace = "", name = "", ...rest] = path.split("/").map(decode);
  const [service = "", tab = ""] = rest[0] === "services" ? rest.slice(1) : ["", rest[0]];
  return { page, namespace: namespace === NO_NAMESPACE ? "" : namespace, name, service, tab, parameters: new URLSearchParams(query) };
}

let shown = parseRoute("");

/** The route that the page shows. It differs from the URL while the user is asked whether to leave. */
export const currentRoute = () => shown;

/** @param {string} hash */
export function showRoute(hash) {
  shown = parseRoute(hash);
}

/** @param {Kind} kind @param {{namespace?: string, name: string}} metadata */
export function linkTo(kind, { namespace, name }, tab = "") {
  const segments = [kind.id, (kind.namespaced && namespace) || NO_NAMESPACE, name, ...(tab ? [tab] : [])];
  return `#/${segments.map(encodeURIComponent).join("/")}`;
}

/** @param {import("../model/project.js").Project} project */
export const projectLink = ({ namespace, name }) => `#/projects/${(name ? [namespace, name] : [NO_NAMESPACE, namespace]).map(encodeURIComponent).join("/")}`;

/** @param {import("../model/project.js").Project} project @param {string} service */
export const serviceLink = (project, service, tab = "") => `${projectLink(project)}/services/${encodeURIComponent(service)}${tab && `/${tab}`}`;

/** The namespace that lists are limited to, or an empty string. Each tab has its own. */
export const selectedNamespace = () => sessionStorage.getItem("namespace") ?? "";

/** @param {string} namespace */
export const selectNamespace = (namespace) => sessionStorage.setItem("namespace", namespace);
