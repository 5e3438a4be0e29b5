// @ts-check
// The fields of dialogs, and the dialog that runs a command.

import { command } from "../api/client.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { dropdown } from "./widgets.js";

/** @param {string} label @param {any} state @param {string} name @param {string} [tag] @param {object} [attributes] */
export const field = (label, state, name, tag = "input", attributes = {}) =>
  h("label.field", { key: name }, label,
    h(tag, { name, value: state[name] ?? "", spellcheck: "false", autocomplete: "off", ...attributes, oninput: (/** @type {any} */ event) => (state[name] = event.target.value) }));

/** @param {string} label @param {string[][]} options @param {any} state @param {string} name */
export const choice = (label, options, state, name) =>
  h("label.field", { key: label }, label, dropdown(label, options, state[name], (value) => (state[name] = value)));

/**
 * Asks, runs a command, and shows its output.
 * @param {Omit<import("./dialog.js").Action, "run">} action @param {() => object} request Returns the `Command`, once the user has confirmed.
 * @param {() => void} [onEnd] Called after the command, also if it has failed halfway.
 */
export function askToRun(action, request, onEnd) {
  const run = async (/** @type {AbortSignal} */ signal, /** @type {(text: string) => void} */ print) => {
    await command(request(), signal, print).finally(onEnd);
  };
  ask({ outlivesDialog: true, ...action, run });
}
