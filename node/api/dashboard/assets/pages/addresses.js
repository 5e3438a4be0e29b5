// @ts-check
// Links to the addresses at which clients outside the cluster reach a workload.

import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { h } from "../ui/dom.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Child } from "../ui/dom.js" */

const TLS_PORTS = [443, 8443];

/** @param {string} url */
const externalLink = (url, label = url) => h("a", { href: url, target: "_blank", rel: "noreferrer" }, label);

/** @param {KubeObject} ingress @returns {any[]} Its paths, each with its host. */
export const routesOf = ({ spec: { rules = [] } }) =>
  rules.flatMap((/** @type {any} */ { host, http }) => http?.paths.map((/** @type {any} */ path) => ({ host, ...path })) ?? []);

/** @param {KubeObject} ingress @param {{host?: string, path?: string}} route @returns {Child} */
export function routeLink({ metadata, spec: { tls = [] } }, { host = "*", path = "/" }) {
  const hasTls = metadata.annotations?.["quorate.dev/tls"] || tls.some((/** @type {any} */ { hosts }) => hosts?.includes(host));
  if (!/^[a-z0-9.-]+$/.test(host) || !path.startsWith("/")) return `${host}${path}`;
  // A path that strips its prefix ends with a regular expression group.
  return externalLink(`${hasTls ? "https" : "http"}://${host}${path.replace("/?(.*)", "")}`);
}

/** @param {string | undefined} host @param {number} port @returns {Child} */
function portLink(host, port, protocol = "TCP") {
  if (!host || !/^[a-z0-9.:-]+$/.test(host)) return `*:${port}/${protocol}`;
  const address = `${host.includes(":") ? `[${host}]` : host}:${port}`;
  return protocol === "TCP" ? externalLink(`${TLS_PORTS.includes(port) ? "https" : "http"}://${address}/`, address) : `${address}/${protocol}`;
}

/** @param {KubeObject} service @param {string | undefined} nodeAddress @returns {Child[]} */
function publishedPorts({ spec: { type, ports = [] }, status }, nodeAddress) {
  if (type === "NodePort") return ports.map((/** @type {any} */ { nodePort, protocol }) => portLink(nodeAddress, nodePort, protocol));
  if (type !== "LoadBalancer") return [];
  const [balancer] = status?.loadBalancer?.ingress ?? [];
  return ports.map((/** @type {any} */ { port, protocol }) => portLink(balancer?.ip ?? balancer?.hostname, port, protocol));
}

/** @param {KubeObject} pod @returns {Child[]} */
function hostPorts({ spec, status }) {
  const ports = spec.containers.flatMap((/** @type {any} */ { ports = [] }) => ports).filter((/** @type {any} */ { hostPort }) => hostPort);
  return ports.map((/** @type {any} */ { hostIP = "0.0.0.0", hostPort, protocol }) => {
    // In a browser, a loopback address would mean the user's own machine.
    if (hostIP.startsWith("127.") || hostIP === "::1") return `localhost:${hostPort} on ${spec.nodeName}`;
    return portLink(["0.0.0.0", "::"].includes(hostIP) ? status?.hostIP : hostIP, hostPort, protocol);
  });
}

/** @param {KubeObject} workload @param {KubeObject[]} pods Those that run on a node. @returns {Child} */
export function addressesOf({ metadata: { namespace }, spec }, pods) {
  const labels = spec.template?.metadata?.labels ?? {};
  const selects = (/** @type {KubeObject} */ { spec: { selector = {} } }) =>
    Object.keys(selector).length > 0 && Object.entries(selector).every(([key, value]) => labels[key] === value);
  const services = useObjects(KINDS.services, { namespace }).items.filter(selects);
  const isOwn = (/** @type {any} */ { backend }) => services.some(({ metadata }) => metadata.name === backend.service?.name);
  const ingresses = useObjects(KINDS.ingresses, { namespace }).items;
  return [
    ...ingresses.flatMap((ingress) => routesOf(ingress).filter(isOwn).map((route) => routeLink(ingress, route))),
    ...services.flatMap((service) => publishedPorts(service, pods[0]?.status?.hostIP)),
    ...pods.flatMap(hostPorts),
  ].map((address) => h("div", null, address));
}
