// @ts-check
// Compose projects, which exist only as labels on objects, and the states of their containers.

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Status, Tone } from "./status.js" */
/**
 * @typedef {{namespace: string, name: string}} Project An empty name stands for the namespace's objects of no project.
 * @typedef {{Service: string, State: string, Health: string, ExitCode: number, IsOneOff: boolean} & Runs} Container
 *   A line of `quorate compose ps --format json`.
 * @typedef {{LastRun?: string | null, LastResult?: string, LastExitCode?: number | null, NextRun?: string | null}} Runs The further fields of a job's line.
 */

/** @type {Record<string, Tone | undefined>} By Docker's health or state. All others are transitions. */
const TONES = { healthy: "ok", running: "ok", unhealthy: "bad", restarting: "bad", paused: "idle", exited: "idle" };

/** @param {KubeObject} object @returns {string} */
export const projectOf = ({ metadata }) => metadata.labels?.["quorate.dev/compose-project"] ?? "";

/** @param {KubeObject} workload @returns {string[]} Compose services that share a network share a workload. */
export const serviceNames = ({ spec }) => spec.template?.spec.containers.map((/** @type {any} */ { name }) => name) ?? [];

/** The claims that keep a project's services together, which no Compose file names. The first may hold its directory. */
export const [HOME_CLAIM, PIN_CLAIM] = ["compose-home", "compose-node"];

/** @param {string} claim */
export const volumeName = (claim) => (claim === HOME_CLAIM ? "Project files" : claim);

/**
 * Returns whether somebody has chosen a claim's size. Compose has sizes only for replicated volumes, and requests a
 * nominal one for the others.
 * @param {KubeObject} claim @param {import("../api/volumes.js").Volume | undefined} volume
 */
export const hasChosenSize = (claim, volume) => !volume?.hostPath && (!projectOf(claim) || Boolean(volume?.replicas?.length));

/**
 * Returns whether the ports of a Service are only the placeholder that a Compose service without ports
 * gets, because a cluster IP needs one.
 * @param {KubeObject} service @param {string} ports As `quorate get` prints them.
 */
export const hasPlaceholderPort = ({ metadata }, ports) => ports === "9/TCP" && Boolean(metadata.labels?.["quorate.dev/compose-service"]);

/** @param {Container} container @returns {Status} */
export function dockerStatus({ State, Health, ExitCode }) {
  const state = (State === "running" && Health) || State;
  const label = state.charAt(0).toUpperCase() + state.slice(1);
  return { tone: TONES[state] ?? "busy", label: State === "exited" && ExitCode ? `${label} (${ExitCode})` : label };
}

/** @param {Runs} runs @returns {Status} */
export function lastRunStatus({ LastRun, LastResult = "", LastExitCode }) {
  if (!LastRun) return { tone: "idle", label: "None yet" };
  if (LastResult === "failed" && LastExitCode) return { tone: "bad", label: `Failed (${LastExitCode})` };
  const label = LastResult.charAt(0).toUpperCase() + LastResult.slice(1);
  if (LastResult === "succeeded") return { tone: "ok", label };
  return { tone: ["starting", "running"].includes(LastResult) ? "busy" : "bad", label };
}
