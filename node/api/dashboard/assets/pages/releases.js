// @ts-check
// The releases of a Compose project: its history, the way back, and the editor that makes the next one.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { projectCommand } from "../api/projects.js";
import { codeEditor, diffBlock } from "../ui/code.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { askToRun } from "../ui/form.js";
import { useGuard } from "../ui/navigation.js";
import { changed, use } from "../ui/runtime.js";
import { table } from "../ui/table.js";
import { ago, badge, button, card, checkbox, failure, imageName, loading } from "../ui/widgets.js";

/** @import { Project } from "../model/project.js" */
/** @import { Column } from "../ui/table.js" */

/**
 * @typedef {object} Release The summary that `quorate compose history --format json` prints.
 * @property {number} number
 * @property {number} time
 * @property {string} author
 * @property {{type: string, to?: number}} source
 * @property {string | null} commit
 * @property {Record<string, string>} images
 * @property {string[]} retainedImages
 * @property {keyof typeof OUTCOMES} outcome
 * @property {string | null} cause
 * @property {{parts: {claims: string[]}[], leftOut: string[]} | null} dataBefore
 * @property {boolean} isArchived
 *
 * @typedef {{release: number, files: Record<string, string>, environment: Record<string, string>}} Files
 * @typedef {{isRunning: boolean, output: string, warnings: string, error?: Error}} Review
 * @typedef {{files?: Files, saved: string, error?: Error, review?: Review}} Draft `saved` is the JSON of the release's files.
 */

const OUTCOMES = /** @type {const} */ ({
  deploying: { tone: "busy", label: "Unfinished" },
  started: { tone: "ok", label: "Started" },
  ready: { tone: "ok", label: "Ready" },
  failed: { tone: "bad", label: "Failed" },
});

const UNSAVED = { title: "Discard your changes?", effect: "The edited files have not been deployed.", verb: "Discard" };

/** @param {Project} project A release holds passwords, so its users must be able to read Secrets. */
export const mayDeploy = ({ namespace }) =>
  may({ verb: "patch", group: "apps", resource: "deployments", namespace }) && may({ verb: "get", group: "", resource: "secrets", namespace });

/** @param {Project} project @returns {Release[]} Newest first. */
export function useReleases({ namespace, name }) {
  const labels = `quorate.dev/compose-record=${name},quorate.dev/compose-release`;
  const summaries = useObjects(KINDS.configmaps, { namespace, labels }).items;
  const releases = summaries.flatMap((/** @type {any} */ { data }) => {
    try {
      return [JSON.parse(data.release)];
    } catch {
      return []; // `quorate compose history` names a summary that someone has damaged.
    }
  });
  return releases.filter(({ isArchived }) => !isArchived).sort((left, right) => right.number - left.number);
}

/** Shows the warnings of the last commit, which nobody has read on a terminal. @param {Project} project */
export function sourceWarningsCard({ namespace, name }) {
  const sources = useObjects(KINDS.configmaps, { namespace, labels: "quorate.dev/source" }).items;
  const own = sources.filter(({ metadata }) => [name, `${name}.images`].some((source) => metadata.name === `quorate-source-${source}`));
  const warnings = own.flatMap((/** @type {any} */ { data }) => {
    try {
      return JSON.parse(data.status).attempt?.warnings ?? [];
    } catch {
      return []; // `quorate problems` names a status that someone has damaged.
    }
  });
  const columns = [{ title: "Warning", style: "wrap", cell: (/** @type {any} */ { text }) => text }];
  const rows = warnings.map((text, index) => ({ text: String(text), metadata: { uid: String(index), name: String(index) } }));
  return rows.length > 0 && card("Warnings of the last deployment", table("source-warnings", columns, rows));
}

/** @param {Project} project @param {Release} target @param {Release[]} releases */
export function rollBack(project, target, releases) {
  const chosen = { data: false };
  // The data that a release had last is the copy from before the next change of a program.
  const next = releases.findLast(({ number, dataBefore }) => number > target.number && dataBefore);
  const claims = next?.dataBefore?.parts.flatMap((part) => part.claims) ?? [];
  const leftOut = next?.dataBefore?.leftOut ?? [];
  const body = () => [
    h("p", null, `The services return to the images and settings of release ${target.number}. Those that it does not have are deleted.`),
    claims.length > 0 && checkbox("Also return to its data", chosen, "data"),
    chosen.data && next
      ? h("p", null,
        `All services stop, and every write to ${claims.join(", ")} since ${new Date(1000 * next.time).toLocaleString()} is given up. `,
        leftOut.length > 0 && `There is no copy of ${leftOut.join(", ")}, whose present data stays. `,
        `A rollback to release ${releases[0].number} with its data undoes that.`)
      : h("p", null, "The data stays as it is now. If a later release has migrated it, this one may fail on it."),
  ];
  const request = () => projectCommand(project, { rollback: { release: target.number, data: chosen.data } });
  askToRun({ title: `Roll back to release ${target.number}?`, verb: "Roll back", isDestructive: true, body }, request);
}

/**
 * Shows an image with the start of its digest or ID, because releases often share its name.
 * @param {string} service @param {string} image @param {string[]} retained
 */
function imageLine(service, image, retained) {
  const [name] = image.split("@");
  const repository = name.replace(/:[^:/]*$/, "");
  const aliases = retained.filter((alias) => `/${alias}`.includes(`/${repository}@`));
  // An alias has no tag, so it is ambiguous if the release has two images of one repository.
  const exact = image.includes("@") ? image : aliases.length === 1 && aliases[0];
  const digest = exact && `(${exact.slice(exact.lastIndexOf(":") + 1).slice(0, 12)})`;
  return h("div.path", { title: image }, `${service}: `, imageName(name), " ", h("span.whole", null, digest));
}

/** @param {Project} project @param {Release[]} releases */
export function releasesCard(project, releases) {
  /** @param {Release} release */
  const describe = ({ images, retainedImages, source, commit, cause }) => [
    commit && h("div", { title: commit }, `Commit ${commit.slice(0, 7)}`),
    source.type === "imageUpdate" && h("div", null, "Scheduled update of images"),
    source.to && h("div", null, `${source.type === "rollback" ? "Rollback to" : "Restore of"} release ${source.to}`),
    Object.entries(images).map(([service, image]) => imageLine(service, image, retainedImages)),
    cause && h("div.muted", null, cause),
  ];
  /** @type {Column[]} */
  const columns = [
    { title: "Release", cell: ({ number }) => [number, number === releases[0].number && h("div.muted", null, "current")] },
    { title: "State", style: "minor", isFolded: true, cell: (/** @type {Release} */ { outcome }) => badge(OUTCOMES[outcome] ?? OUTCOMES.deploying) },
    { title: "Images", style: "wrap wide", cell: describe },
    { title: "Author", style: "minor", cell: ({ author }) => author },
    { title: "Age", style: "minor number muted", isFolded: true, cell: ({ time }) => ago(new Date(1000 * time).toISOString()) },
  ];
  if (mayDeploy(project)) {
    const cell = (/** @type {Release} */ release) =>
      release.number !== releases[0].number && button("Roll back", () => rollBack(project, release, releases), "small");
    columns.push({ title: "Actions", style: "number", cell });
  }
  const rows = releases.map((release) => ({ ...release, metadata: { uid: String(release.number), name: String(release.number) } }));
  return releases.length > 0 && card("Releases", table("releases", columns, rows, { pageSize: 5 }));
}

/** @param {Project} project @param {Draft} draft */
async function review(project, draft) {
  /** @type {Review} */
  const current = (draft.review = { isRunning: true, output: "", warnings: "" });
  try {
    const dryRun = projectCommand(project, { deploy: { ...draft.files, dryRun: true } });
    await command(dryRun, undefined, (text, isDiagnostic) => (current[isDiagnostic ? "warnings" : "output"] += text));
  } catch (/** @type {any} */ error) {
    current.error = error;
  }
  current.isRunning = false;
  changed();
}

/** @param {Project} project @param {Draft} draft */
async function load(project, draft) {
  try {
    const files = JSON.parse(await command(projectCommand(project, "files")));
    Object.assign(draft, { files, saved: JSON.stringify(files), review: undefined });
  } catch (/** @type {any} */ error) {
    draft.error = error;
  }
  changed();
}

/** @param {Project} project @param {Draft} draft */
function deploy(project, draft) {
  ask({
    title: `Deploy project ${project.name}?`, verb: "Deploy", outlivesDialog: true,
    body: () => h("p", null, "If an image or a command changes, the project's data is copied first. A service that has data stops while it is replaced."),
    async run(signal, print) {
      await command(projectCommand(project, { deploy: { ...draft.files, dryRun: false } }), signal, print);
      await load(project, draft);
    },
  });
}

/** @param {Project} project */
export function editTab(project) {
  const draft = use(`files ${project.namespace}/${project.name}`, () => {
    /** @type {Draft} */
    const opened = { saved: "" };
    load(project, opened);
    return opened;
  });
  const { files, review: reviewed } = draft;
  if (!files) return h("section.card", null, draft.error ? failure(draft.error) : loading());
  const isEdited = JSON.stringify(files) !== draft.saved;
  if (isEdited) useGuard("project files", UNSAVED);
  if (reviewed) {
    const { isRunning, output, warnings, error } = reviewed;
    return card("Changes", isRunning ? loading() : [error && failure(error), warnings && h("pre.warnings", null, warnings), output && diffBlock(output)], [
      button("Back to the editor", () => delete draft.review, "small"),
      !isRunning && !error && button("Deploy", () => deploy(project, draft), "small primary"),
    ]);
  }
  // `HOME` is recorded for every project, and is no setting of one.
  const variables = Object.keys(files.environment).filter((name) => name !== "HOME");
  return [
    h("div.tools", null, button("Review changes", () => review(project, draft), "primary", !isEdited)),
    Object.keys(files.files).toReversed().map((path) => card(path, codeEditor(files.files, path, { label: path }))),
    variables.map((name) => card(`Variable ${name}`, codeEditor(files.environment, name, { label: name }))),
  ];
}
