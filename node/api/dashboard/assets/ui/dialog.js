// @ts-check
// The modal dialog that confirms and runs an action, and the notice that reports its success.

import { h } from "./dom.js";
import { icon } from "./icons.js";
import { changed } from "./runtime.js";
import { badge, failure } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/**
 * @typedef {object} Action
 * @property {string} title
 * @property {() => Child} body
 * @property {string} verb The label of the confirming button.
 * @property {boolean} [isDestructive] Whether Cancel has the focus, so that Enter does no harm.
 * @property {boolean} [outlivesDialog] Whether the node completes it after the dialog is closed.
 * @property {() => boolean} [isIncomplete] Whether the user must still choose something.
 * @property {(cancelled: AbortSignal, print: (text: string) => void) => Promise<string | void>} run
 *   Returns a notice, which closes the dialog and may be empty, or nothing to leave it open.
 * @property {() => void} [decline] Called if the dialog is closed before the action is done.
 */

const NOTICE_DURATION = 5000;

/** @type {{id: number, action: Action, stop: AbortController, phase: "asking" | "running" | "done", output: string, error?: Error} | undefined} */
let dialog;
let opened = 0;
let notice = { text: "", until: 0 };

/** @param {Action} action */
export function ask(action) {
  dialog?.stop.abort();
  dialog = { id: ++opened, action, stop: new AbortController(), phase: "asking", output: "" };
}

/** @param {string} text */
export function notify(text) {
  notice = { text, until: Date.now() + NOTICE_DURATION };
  changed();
}

/** @param {NonNullable<typeof dialog>} current @param {HTMLDialogElement} element */
async function submit(current, element) {
  Object.assign(current, { phase: "running", output: "", error: undefined });
  try {
    const text = await current.action.run(current.stop.signal, (text) => {
      current.output += text;
      changed();
    });
    current.phase = "done";
    if (typeof text === "string") element.close();
    if (text) notify(text);
  } catch (error) {
    Object.assign(current, { phase: "asking", error });
  }
  changed();
}

/** @param {NonNullable<typeof dialog>} current */
function modal(current) {
  const { action, phase, output, error } = current;
  /** @type {HTMLDialogElement} */
  let element;
  const ref = (/** @type {HTMLDialogElement} */ created) => {
    element = created;
    if (created.dataset.shown) return;
    created.dataset.shown = "true";
    created.showModal();
  };
  const onclose = () => {
    current.stop.abort();
    if (current.phase !== "done") action.decline?.();
    if (dialog === current) dialog = undefined;
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (phase === "asking") submit(current, element);
  };
  const style = action.isDestructive ? "danger solid" : "primary";
  const canCancel = phase === "asking" || (phase === "running" && !action.outlivesDialog);
  const disabled = phase === "running" || action.isIncomplete?.();
  return h("dialog", { key: current.id, ref, onclose, "aria-labelledby": "dialog-title" },
    h("form", { onsubmit },
      h("h2", { id: "dialog-title" }, action.title),
      action.body(),
      output && h("pre.output", { ref: (/** @type {Element} */ box) => (box.scrollTop = box.scrollHeight) }, output),
      error && failure(error),
      phase === "done" && h("p", { role: "status" }, badge({ tone: "ok", label: "Finished" })),
      h("footer", null,
        h("button.button", { key: "close", type: "button", autofocus: action.isDestructive, onclick: () => element.close() }, canCancel ? "Cancel" : "Close"),
        phase !== "done" && h("button.button", { type: "submit", class: style, disabled }, phase === "running" ? "Working…" : action.verb))));
}

export const overlays = () => [
  dialog && modal(dialog),
  h("div.notices", { role: "status" }, Date.now() < notice.until && h("div.notice", null, icon("check"), notice.text)),
];
