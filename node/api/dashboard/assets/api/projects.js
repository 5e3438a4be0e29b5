// @ts-check
// The objects and the containers of projects.

import { controllerOf } from "../model/status.js";
import { usePoll } from "../ui/runtime.js";
import { command } from "./client.js";
import { useObjects } from "./informer.js";
import { KINDS, WORKLOADS } from "./kinds.js";

/** @import { Container, Project } from "../model/project.js" */

const POLL_INTERVAL = 3000;

/**
 * Returns the workloads and the claims that the user may list. A project has only claims after `down`.
 * @param {string} namespace An empty string stands for all namespaces.
 */
export function useProjectObjects(namespace) {
  const workloads = WORKLOADS.map((kind) => useObjects(kind, { namespace }));
  const claims = useObjects(KINDS.persistentvolumeclaims, { namespace });
  const allowed = [...workloads, claims].filter(({ error }) => error?.code !== 403);
  return {
    informers: allowed.length ? allowed : workloads,
    // The Jobs of a CronJob are no services of their own.
    workloads: workloads.flatMap(({ items }) => items).filter((workload) => controllerOf(workload)?.kind !== "CronJob"),
    claims: claims.items,
  };
}

/** @param {Project} project @returns {Container[] | undefined} Nothing until `quorate compose ps` has succeeded. */
export function useContainers({ namespace, name }) {
  return usePoll(`containers ${namespace}/${name}`, POLL_INTERVAL, async (signal) => {
    const lines = await command({ project: { namespace, name, action: "status" } }, signal);
    return lines.split("\n").filter(Boolean).map((line) => JSON.parse(line)).filter(({ IsOneOff }) => !IsOneOff);
  }).value;
}
