// @ts-check
// The summaries of Services and Ingresses.

import { hasPlaceholderPort } from "../../model/project.js";
import { h } from "../../ui/dom.js";
import { table } from "../../ui/table.js";
import { card, chips, empty, objectLink } from "../../ui/widgets.js";
import { routeLink, routesOf } from "../addresses.js";

/** @import { KubeObject } from "../../api/kinds.js" */
/** @import { Summary } from "../summary.js" */

/** @param {KubeObject} object */
const addresses = ({ status }) => status?.loadBalancer?.ingress?.map((/** @type {any} */ { ip, hostname }) => ip ?? hostname).join(", ");

/** @param {KubeObject} service @returns {Summary} */
export function serviceSummary(service) {
  const { metadata, spec } = service;
  const portText = (/** @type {any} */ port) => `${port.port}/${port.protocol ?? "TCP"}`;
  const ports = spec.ports ?? [];
  const declared = hasPlaceholderPort(service, ports.map(portText).join(",")) ? [] : ports;
  const whenEmpty = metadata.annotations?.["quorate.dev/all-ports"] === "true" ? empty("All ports", "Every port of its pods is reachable inside the cluster.") : empty("No ports");
  return {
    facts: [
      ["Type", spec.type],
      ["DNS name", `${metadata.name}.${metadata.namespace}.svc`],
      ["Cluster IP", spec.clusterIPs?.join(", ") ?? spec.clusterIP],
      ["External", spec.externalName ?? addresses(service)],
      ["Selector", chips(spec.selector)],
    ],
    lead: card("Ports", table("ports", [
      { title: "Port", cell: portText },
      { title: "Name", style: "muted", cell: (port) => port.name },
      { title: "Target port", cell: (port) => port.targetPort },
      { title: "Node port", cell: (port) => port.nodePort },
    ], declared, { whenEmpty })),
  };
}

/** @param {KubeObject} ingress @returns {Summary} */
export function ingressSummary(ingress) {
  const { metadata: { namespace }, spec: { tls = [], defaultBackend, ingressClassName } } = ingress;
  const routes = routesOf(ingress);
  return {
    facts: [
      ["Class", ingressClassName],
      ["Addresses", addresses(ingress)],
      ["Certificates", tls.map((/** @type {any} */ { secretName }) => h("div", null, objectLink({ kind: "Secret", namespace, name: secretName })))],
    ],
    lead: card("Routes", table("routes", [
      { title: "URL", style: "name", cell: (route) => routeLink(ingress, route) },
      { title: "Match", style: "minor muted", cell: (route) => route.pathType ?? "Default" },
      { title: "Service", cell: ({ backend }) => objectLink({ kind: "Service", namespace, name: backend.service?.name }) },
      { title: "Port", cell: ({ backend }) => backend.service?.port?.number ?? backend.service?.port?.name },
    ], defaultBackend ? [...routes, { backend: defaultBackend }] : routes, { whenEmpty: empty("No routes") })),
  };
}
