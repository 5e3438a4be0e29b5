// @ts-check
// Compose projects, which exist only as labels on objects, and the states of their containers.

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Status, Tone } from "./status.js" */
/**
 * @typedef {{namespace: string, name: string}} Project An empty name stands for the namespace's objects of no project.
 * @typedef {{Service: string, State: string, Health: string, ExitCode: number, IsOneOff: boolean}} Container
 *   A line of `quorate compose ps --format json`.
 */

/** @type {Record<string, Tone | undefined>} By Docker's health or state. All others are transitions. */
const TONES = { healthy: "ok", running: "ok", unhealthy: "bad", restarting: "bad", paused: "idle", exited: "idle" };

/** @param {KubeObject} object @returns {string} */
export const projectOf = ({ metadata }) => metadata.labels?.["quorate.dev/compose-project"] ?? "";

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
