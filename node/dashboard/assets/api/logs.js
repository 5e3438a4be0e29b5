// @ts-check
// The merged, live log of several containers.

import { changed, sleep } from "../ui/runtime.js";
import { openSocket, request } from "./client.js";
import { KINDS, pathOf } from "./kinds.js";

/** @import { KubeObject } from "./kinds.js" */
/**
 * @typedef {{pod: KubeObject, container: string, isRunning: boolean, restarts: number}} Source
 * @typedef {{id: number, time: string, source: Source, text: string}} Line
 */

export const MAX_LINES = 5000;
const MAX_LINE_LENGTH = 8192;
const TAIL_LINES = "200";
const RETRY_DELAY = 2000;

/** An RFC 3339 timestamp, whose fraction may have any length, and the text after it. */
const TIMESTAMPED = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?Z (.*)$/s;
const ESCAPE_SEQUENCE = /\x1b\[[0-?]*[ -/]*[@-~]|\r/g;

export class MergedLog {
  /** @type {Line[]} The most recent lines, oldest first. */
  lines = [];
  /** @type {Map<string, string>} The reason why each failing source cannot be read. */
  errors = new Map();
  /** @type {Map<string, {source: Source, stop: AbortController}>} */
  #followers = new Map();
  #nextId = 0;

  /** @param {boolean} previous Whether to read the previous instances. @param {AbortSignal} released */
  constructor(previous, released) {
    this.previous = previous;
    released.addEventListener("abort", () => this.follow([]));
  }

  /**
   * Follows exactly these containers. Lines of other ones are kept.
   * @param {Source[]} sources
   */
  follow(sources) {
    const wanted = new Map(sources.map((source) => [`${source.pod.metadata.uid}/${source.container}`, source]));
    for (const [key, { stop }] of this.#followers) {
      if (wanted.has(key)) continue;
      stop.abort();
      this.#followers.delete(key);
    }
    for (const [key, source] of wanted) {
      const known = this.#followers.get(key);
      if (known) Object.assign(known.source, source);
      else {
        const stop = new AbortController();
        this.#followers.set(key, { source, stop });
        this.#run(source, stop.signal);
      }
    }
  }

  /**
   * Reads the tail with a plain request, because a failed WebSocket reveals no cause, and then follows.
   * @param {Source} source @param {AbortSignal} signal
   */
  async #run(source, signal) {
    const name = `${source.pod.metadata.name}/${source.container}`;
    const cursor = { time: "" };
    const url = (/** @type {boolean} */ follow) => {
      const query = new URLSearchParams({ container: source.container, timestamps: "true" });
      query.set("tailLines", cursor.time ? `${MAX_LINES}` : TAIL_LINES);
      if (cursor.time) query.set("sinceTime", `${cursor.time.slice(0, 19)}Z`);
      return `${pathOf(KINDS.pods, source.pod.metadata)}/log?${query}&follow=${follow}&previous=${this.previous}`;
    };
    /** The instance whose log has been read to its end. */
    let finished = -1;
    for (; !signal.aborted; await sleep(RETRY_DELAY)) {
      const { isRunning, restarts } = source;
      const isLive = isRunning && !this.previous;
      if (!isLive && finished === restarts) continue;
      try {
        this.#reader(source, cursor)(`${await (await request(url(false), { signal })).text()}\n`);
        this.errors.delete(name);
        changed();
        if (!isLive) finished = restarts;
        else {
          const socket = openSocket(url(true), "binary.k8s.io", signal);
          const [read, decoder] = [this.#reader(source, cursor), new TextDecoder()];
          socket.onmessage = ({ data }) => read(decoder.decode(data, { stream: true }));
          await new Promise((resolve) => (socket.onclose = resolve));
        }
      } catch (/** @type {any} */ error) {
        this.errors.set(name, error.message);
        changed();
        if (error.code === 403) return;
      }
    }
    this.errors.delete(name);
  }

  /**
   * Returns a function that consumes the chunks of one response, and skips the lines that an earlier one had.
   * @param {Source} source @param {{time: string}} cursor The time of the source's last line.
   */
  #reader(source, cursor) {
    const seen = cursor.time;
    let partial = "";
    return (/** @type {string} */ chunk) => {
      const lines = (partial + chunk).split("\n");
      partial = (lines.pop() ?? "").slice(0, MAX_LINE_LENGTH + 1);
      for (const line of lines.filter(Boolean)) {
        const [, seconds, fraction = "", rest = line] = TIMESTAMPED.exec(line) ?? [];
        const time = seconds ? `${seconds}.${fraction.padEnd(9, "0")}Z` : cursor.time;
        if (seen && time <= seen) continue;
        if (time > cursor.time) cursor.time = time;
        const cut = line.length > MAX_LINE_LENGTH ? ` [cut at ${MAX_LINE_LENGTH} characters]` : "";
        const text = rest.slice(0, MAX_LINE_LENGTH).replace(ESCAPE_SEQUENCE, "") + cut;
        const at = this.lines.findLastIndex((other) => other.time <= time) + 1;
        this.lines.splice(at, 0, { id: this.#nextId++, time, source, text });
      }
      this.lines.splice(0, this.lines.length - MAX_LINES);
      changed();
    };
  }
}
