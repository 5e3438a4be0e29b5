// @ts-check
// The live log of a pod, or of all pods of a workload.

import { MergedLog } from "../api/logs.js";
import { containerStatuses } from "../model/status.js";
import { h } from "../ui/dom.js";
import { use } from "../ui/runtime.js";
import { Follower } from "../ui/scroll.js";
import { button, checkbox, dropdown, empty, searchBox } from "../ui/widgets.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Line } from "../api/logs.js" */

/** Maximum number of containers that are followed at once. */
const MAX_SOURCES = 20;

/** Maximum number of lines in the DOM. The filter covers all lines that are kept. */
const MAX_SHOWN = 1000;

/** The number of colors that tell sources apart. */
const COLORS = 6;

/** @param {KubeObject[]} pods @param {boolean} previous @returns {import("../api/logs.js").Source[]} Running containers first. */
function sourcesOf(pods, previous) {
  const sources = pods.flatMap((pod) =>
    containerStatuses(pod)
      .filter(({ state, restartCount }) => restartCount > 0 || (!previous && (state?.running || state?.terminated)))
      .map(({ name, state, restartCount }) => ({ pod, container: name, isRunning: Boolean(state?.running), restarts: restartCount })),
  );
  return sources.sort((a, b) => Number(b.isRunning) - Number(a.isRunning));
}

/** @param {KubeObject} subject @param {KubeObject[]} pods */
export function logsTab(subject, pods) {
  const { uid, name } = subject.metadata;
  const state = use(`logs ${uid}`, () => ({
    search: "", container: "", previous: false, timestamps: false, follower: new Follower(),
    /** @type {Line[] | undefined} The lines that stay on screen while the user has scrolled up. */
    paused: undefined,
    /** @type {Map<string, number>} */
    colors: new Map(),
  }));
  const log = use(`log ${uid} ${state.container} ${state.previous}`, (released) => {
    state.follower.isFollowing = true;
    return new MergedLog(state.previous, released);
  });
  const all = sourcesOf(pods, state.previous);
  const containers = [...new Set([...all.map(({ container }) => container), state.container])].filter(Boolean);
  const sources = all.filter(({ container }) => !state.container || container === state.container);
  log.follow(sources.slice(0, MAX_SOURCES));

  const { follower } = state;
  state.paused = follower.isFollowing ? undefined : (state.paused ?? [...log.lines]);
  const search = state.search.toLowerCase();
  const label = (/** @type {Line} */ { source }) =>
    [subject.kind !== "Pod" && source.pod.metadata.name.replace(`${name}-`, ""), containers.length > 1 && source.container].filter(Boolean).join("/");
  const lines = (state.paused ?? log.lines).filter((line) => !search || `${label(line)} ${line.text}`.toLowerCase().includes(search));
  const row = (/** @type {Line} */ line) => {
    const source = label(line);
    if (!state.colors.has(source)) state.colors.set(source, state.colors.size % COLORS);
    return h("div.line", { key: line.id },
      state.timestamps && h("time", null, line.time.slice(0, 23).replace("T", " ")),
      source && h("span.source", { class: `color-${state.colors.get(source)}` }, source),
      h("span.text", null, line.text));
  };
  const ref = (/** @type {Element} */ box) => follower.update(box);
  const whenEmpty = search ? "No line matches" : sources.length ? "No output yet" : state.previous ? "No container has restarted" : "No container has started";
  const notes = [
    sources.length > MAX_SOURCES && `Following ${MAX_SOURCES} of ${sources.length} containers. Open a pod to see its log.`,
    lines.length > MAX_SHOWN && `Showing the last ${MAX_SHOWN} of ${lines.length} lines. The filter covers all of them.`,
    ...[...log.errors].map(([source, message]) => `${source}: ${message}`),
  ].filter(Boolean);
  return h("section.card.console", null,
    h("header", null,
      searchBox("Filter lines", state),
      containers.length > 1 && dropdown("Container", [["", "All containers"], ...containers.map((name) => [name])], state.container, (name) => (state.container = name)),
      checkbox("Timestamps (UTC)", state, "timestamps"),
      checkbox("Previous run", state, "previous"),
      state.paused && button("Resume following", () => (follower.isFollowing = true), "small primary")),
    h("div.screen.log", { ref, onscroll: follower.onscroll, tabindex: "0", role: "region", "aria-label": "Log" }, lines.length ? lines.slice(-MAX_SHOWN).map(row) : empty(whenEmpty)),
    notes.length > 0 && h("footer", null, notes.map((note) => h("div", null, note))));
}
