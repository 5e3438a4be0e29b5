// @ts-check
// The receivers of alerts and the users, as `quorate notify show` and `quorate user list` print them.

import { usePoll } from "../ui/runtime.js";
import { command } from "./client.js";

const POLL_INTERVAL = 15_000;

/** The number of changes that this page has made. A new value starts a new poll at once. */
let changes = 0;

export function reloadSettings() {
  changes++;
}

/**
 * Parses a table of the CLI, whose cells start below their headings. A single line has no rows.
 * @param {string} text @returns {Record<string, string>[]} The cells of each row, by heading.
 */
function parseTable(text) {
  const [header, ...lines] = text.trimEnd().split("\n");
  const headings = [...header.matchAll(/\S+( \S+)*/g)];
  return lines.map((line) => {
    const cells = headings.map(({ 0: heading, index }, column) => [heading, [...line].slice(index, headings[column + 1]?.index).join("").trim()]);
    return Object.fromEntries(cells);
  });
}

/** @param {"receivers" | "users"} action @returns {{value?: {rows: Record<string, string>[], warnings: string}, error?: any}} */
export function useSettingsTable(action) {
  return usePoll(`${action} ${changes}`, POLL_INTERVAL, async (signal) => {
    let warnings = "";
    const text = await command({ settings: action }, signal, (printed, isDiagnostic) => (warnings += isDiagnostic ? printed : ""));
    return { rows: parseTable(text), warnings };
  });
}
