// @ts-check
// The objects and the containers of projects.

import { outageOf } from "../model/outage.js";
import { projectOf } from "../model/project.js";
import { controllerOf } from "../model/status.js";
import { usePoll } from "../ui/runtime.js";
import { command } from "./client.js";
import { useObjects } from "./informer.js";
import { KINDS, WORKLOADS } from "./kinds.js";
import { useStandbys, useVolumes } from "./volumes.js";

/** @import { Container, Project } from "../model/project.js" */
/** @import { KubeObject } from "./kinds.js" */
/**
 * @typedef {object} Parts
 * @property {KubeObject[]} workloads
 * @property {KubeObject[]} claims
 * @property {import("./volumes.js").Volume[]} volumes
 * @property {import("./volumes.js").Standby[]} standbys
 * @property {import("../model/outage.js").Outage} [outage]
 * @typedef {Project & Parts} Application A project with everything that it has.
 */

const POLL_INTERVAL = 3000;

/**
 * Returns the projects whose workloads or claims the user may list. A project has only claims after `down`.
 * @param {string} scope A namespace, or an empty string for all.
 */
export function useApplications(scope) {
  const informers = [...WORKLOADS, KINDS.persistentvolumeclaims].map((kind) => useObjects(kind, { namespace: scope }));
  const allowed = informers.filter(({ error }) => error?.code !== 403);
  // The Jobs of a CronJob are no services of their own.
  const objects = informers.flatMap(({ items }) => items).filter((object) => controllerOf(object)?.kind !== "CronJob");
  const groups = Map.groupBy(objects, (object) => `${object.metadata.namespace} ${projectOf(object)}`);
  const findVolume = useVolumes(scope);
  const isClaim = (/** @type {KubeObject} */ { kind }) => kind === "PersistentVolumeClaim";
  /** @type {Application[]} */
  const applications = [...groups.keys()].sort().map((key) => {
    const own = groups.get(key) ?? [];
    const project = { namespace: own[0].metadata.namespace, name: projectOf(own[0]) };
    const claims = own.filter(isClaim);
    const volumes = claims.flatMap(({ metadata }) => findVolume(metadata) ?? []);
    const standbys = useStandbys(project, scope);
    // Claims outside projects have no common node or backup, and so no one way back.
    const outage = project.name ? outageOf(volumes, standbys) : undefined;
    return { ...project, workloads: own.filter((object) => !isClaim(object)), claims, volumes, standbys, outage };
  });
  return { informers: allowed.length ? allowed : informers, applications };
}

/** @param {Project} project @param {object | string} action A `ProjectAction`. @returns {object} The `Command`. */
export const projectCommand = ({ namespace, name }, action) => ({ project: { namespace, name, action } });

/** @param {Project} project @returns {Container[] | undefined} Nothing until `quorate compose ps` has succeeded. */
export function useContainers({ namespace, name }) {
  return usePoll(`containers ${namespace}/${name}`, POLL_INTERVAL, async (signal) => {
    const lines = await command(projectCommand({ namespace, name }, "status"), signal);
    return lines.split("\n").filter(Boolean).map((line) => JSON.parse(line)).filter(({ IsOneOff }) => !IsOneOff);
  }).value;
}
