// @ts-check
// The YAML editor. Nothing is written until the user has seen the diff of a dry run.

import { command, session } from "../api/client.js";
import { toYaml } from "../model/yaml.js";
import { codeEditor, diffBlock } from "../ui/code.js";
import { notify } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { confirmLeaving, useGuard } from "../ui/navigation.js";
import { selectedNamespace } from "../ui/router.js";
import { changed, use } from "../ui/runtime.js";
import { button, card, empty, failure, loading, pageHeader } from "../ui/widgets.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/**
 * @typedef {{verb: "diff" | "apply", isRunning: boolean, output: string, warnings: string, error?: Error}} Run
 * @typedef {{text: string, saved: string, run?: Run}} Draft `saved` is the text that the cluster already has.
 */

const UNSAVED_EDIT = { title: "Discard your changes?", effect: "The edited manifest has not been applied.", verb: "Discard" };
const UNSAVED_PASTE = { title: "Discard the pasted YAML?", effect: "It has not been applied.", verb: "Discard", outlivesPage: true };

/** @type {Draft} It survives visits to other pages, where the user may look up a name. */
const pasted = { text: "", saved: "" };

/**
 * The unsaved edits that the end of the session has closed, by UID. They may hold a Secret, so they are not stored.
 * @type {Map<string, Draft & {original: KubeObject}>}
 */
const interrupted = new Map();

/** @param {KubeObject} object */
export const hasInterruptedEdit = (object) => interrupted.has(object.metadata.uid);

/** @param {Draft} draft */
const isUnsaved = (draft) => draft.text !== draft.saved && draft.text.trim() !== "";

/** Asks before the dashboard is closed with unapplied text that outlives its page. Every render calls it. */
export function guardKeptText() {
  if (interrupted.size > 0) useGuard("interrupted edit", { ...UNSAVED_EDIT, outlivesPage: true });
  if (isUnsaved(pasted)) useGuard("pasted text", UNSAVED_PASTE);
}

/** @param {Draft} draft */
const textArea = (draft) => codeEditor(draft, "text", { label: "YAML", placeholder: "Paste Kubernetes manifests or a Compose file", minimumRows: 18 });

/**
 * @param {string} title @param {Draft} draft
 * @param {() => {text: string, namespace?: string, replace: boolean}} manifests
 * @param {() => void} [close] Leaves the editor.
 */
function editor(title, draft, manifests, close) {
  const start = async (/** @type {Run["verb"]} */ verb) => {
    /** @type {Run} */
    const run = (draft.run = { verb, isRunning: true, output: "", warnings: "" });
    const { text } = draft;
    try {
      await command({ [verb]: manifests() }, undefined, (printed, isDiagnostic) => (run[isDiagnostic ? "warnings" : "output"] += printed));
      if (verb === "apply") draft.saved = text;
      if (verb === "apply" && close) {
        notify(run.output);
        close();
      }
    } catch (/** @type {any} */ error) {
      run.error = error;
    }
    run.isRunning = false;
    changed();
  };
  const { run } = draft;
  if (!run) return card(title, textArea(draft), [close && button("Cancel", () => confirmLeaving(close), "small"), button("Review changes", () => start("diff"), "small primary", !draft.text.trim())]);

  const { verb, isRunning, output, warnings, error } = run;
  const result = verb === "apply" ? output && h("pre.code", null, output) : output ? diffBlock(output) : !error && empty("No changes", "The cluster already matches this text.");
  // A dry run cannot create the namespace or the definition that later objects need.
  const mayApply = verb === "diff" && !isRunning && output && !(error && close);
  return card(verb === "diff" ? "Changes" : "Result", isRunning ? loading() : [error && failure(error), warnings && h("pre.warnings", null, warnings), result], [
    button("Back to the editor", () => delete draft.run, "small"),
    mayApply && button(error ? "Apply anyway" : "Apply", () => start("apply"), "small primary"),
  ]);
}

export function applyPage() {
  const namespace = selectedNamespace();
  // A diff is valid only for the namespace that it was made for.
  use(`review in ${namespace}`, () => delete pasted.run);
  const title = namespace ? `Manifests or a Compose file for namespace ${namespace}` : "Manifests or a Compose file";
  const manifests = () => ({ text: pasted.text, namespace: namespace || undefined, replace: false });
  return [
    pageHeader("Apply YAML"),
    !namespace && h("p.muted", null, "Objects without a namespace go to default. A Compose file with a name gets a namespace of that name."),
    editor(title, pasted, manifests),
  ];
}

/**
 * Returns the text to edit. It omits the status of a built-in kind, which a replacement does not change.
 * @param {Kind} kind @param {KubeObject} object
 */
function editable(kind, { apiVersion, kind: name, metadata, status, ...rest }) {
  return toYaml({ apiVersion, kind: name, metadata, ...rest, ...(kind.id.includes(".") && status && { status }) });
}

/** @param {Kind} kind @param {KubeObject} object Its latest version. @param {() => void} close */
export function objectEditor(kind, object, close) {
  const { uid } = object.metadata;
  const draft = use(`edit ${uid}`, (released) => {
    const text = editable(kind, object);
    const opened = interrupted.get(uid) ?? { text, saved: text, original: object };
    interrupted.delete(uid);
    released.addEventListener("abort", () => {
      if (session.isRefused && isUnsaved(opened)) interrupted.set(uid, { ...opened, run: undefined });
    });
    return opened;
  });
  if (isUnsaved(draft)) useGuard("edit", UNSAVED_EDIT);
  const manifests = () => {
    // The version makes a concurrent edit a conflict. A change of the status alone is not one.
    const version = (/** @type {KubeObject} */ { metadata }) => `\n  resourceVersion: "${metadata.resourceVersion}"`;
    const rebase = (/** @type {string} */ text) => text.replace(version(draft.original), version(object));
    const isUnchanged = rebase(editable(kind, draft.original)) === editable(kind, object);
    return { text: isUnchanged ? rebase(draft.text) : draft.text, replace: true };
  };
  return editor("Manifest", draft, manifests, close);
}
