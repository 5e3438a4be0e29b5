// @ts-check
// The problems that `quorate problems` lists.

import { usePoll } from "../ui/runtime.js";
import { json } from "./client.js";

/**
 * @typedef {object} Problem A `Problem` of `proto/src/rpc/problem.rs`.
 * @property {{kind: string, namespace?: string, name: string}} object
 * @property {string} reason
 * @property {string} [project]
 * @property {string} [service]
 * @property {number | string} [port]
 * @property {string} [host]
 * @property {"error" | "warning"} severity
 * @property {string} cause
 * @property {string} [hint]
 * @property {string} [since]
 * @typedef {{problems: Problem[], omitted: number, unchecked: string[]}} ProblemList
 */

const POLL_INTERVAL = 2000;

/** A lost node may leave a request unanswered, which would stop the polling. */
const TIMEOUT = 15_000;

/** @returns {{value?: ProblemList, error?: any}} */
export const useProblems = () => usePoll("problem list", POLL_INTERVAL, () => json("/dashboard/problems", { signal: AbortSignal.timeout(TIMEOUT) }));
