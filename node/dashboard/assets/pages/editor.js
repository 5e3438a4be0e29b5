// @ts-check
// The YAML editor. Nothing is written until the user has seen the diff of a dry run.

import { command } from "../api/client.js";
import { toYaml } from "../model/yaml.js";
import { diffBlock } from "../ui/code.js";
import { notify } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { selectedNamespace } from "../ui/router.js";
import { changed, use } from "../ui/runtime.js";
import { button, card, empty, failure, loading, pageHeader } from "../ui/widgets.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/**
 * @typedef {{verb: "diff" | "apply", isRunning: boolean, output: string, warnings: string, error?: Error}} Run
 * @typedef {{text: string, run?: Run}} Draft
 */

/** Milliseconds for which pasted text survives a visit to another page. */
const DRAFT_LINGER = 600_000;

/** @param {Draft} draft */
function textArea(draft) {
  const lines = draft.text.split("\n").length;
  return h("div.editor", null,
    h("pre.gutter", { "aria-hidden": "true" }, Array.from({ length: lines }, (_, index) => index + 1).join("\n")),
    h("textarea", {
      "aria-label": "YAML", placeholder: "Paste Kubernetes manifests", value: draft.text,
      rows: String(Math.max(lines + 1, 18)), wrap: "off", spellcheck: "false", autocapitalize: "off",
      oninput: (/** @type {any} */ event) => (draft.text = event.target.value),
    }));
}

/**
 * @param {string} title @param {Draft} draft
 * @param {() => {text: string, namespace?: string, replace: boolean}} manifests
 * @param {() => void} [close] Leaves the editor.
 */
function editor(title, draft, manifests, close) {
  const start = async (/** @type {Run["verb"]} */ verb) => {
    /** @type {Run} */
    const run = (draft.run = { verb, isRunning: true, output: "", warnings: "" });
    try {
      await command({ [verb]: manifests() }, undefined, (text, isDiagnostic) => (run[isDiagnostic ? "warnings" : "output"] += text));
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
  if (!run) return card(title, textArea(draft), [close && button("Cancel", close, "small"), button("Review changes", () => start("diff"), "small primary", !draft.text.trim())]);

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
  /** @type {Draft} */
  const draft = use("pasted manifests", () => ({ text: "" }), DRAFT_LINGER);
  const namespace = selectedNamespace() || "default";
  // A diff is valid only for the namespace that it was made for.
  use(`review in ${namespace}`, () => delete draft.run);
  return [pageHeader("Apply YAML"), editor(`Manifests for namespace ${namespace}`, draft, () => ({ text: draft.text, namespace, replace: false }))];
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
  const draft = use(`edit ${object.metadata.uid}`, () => ({ text: editable(kind, object), original: object }));
  const manifests = () => {
    // The version makes a concurrent edit a conflict. A change of the status alone is not one.
    const version = (/** @type {KubeObject} */ { metadata }) => `\n  resourceVersion: "${metadata.resourceVersion}"`;
    const rebase = (/** @type {string} */ text) => text.replace(version(draft.original), version(object));
    const isUnchanged = rebase(editable(kind, draft.original)) === editable(kind, object);
    return { text: isUnchanged ? rebase(draft.text) : draft.text, replace: true };
  };
  return editor("Manifest", draft, manifests, close);
}
