// The parts of the page that make their own requests: tables and keys. Each is current, or says how old it is.

import { duration, element, now, say } from "./dom.js";

/** After this time without an answer, nothing looks current. */
export const SILENCE_MS = 4000;
const PAUSE_FACTOR = 20; // A large part is read less often, so that it keeps the node busy for little of the time.
const PAUSE_MS_MAX = 60_000;

const parts = [];
let outage = "loading";
let revision = 0;

/** The revision of the store in the node's last report. */
export const storeRevision = () => revision;

/** Read the parts that are due, and mark the old ones. `why` is the reason that the cluster cannot answer, or empty. */
export function refreshParts(why, reported) {
  if (outage && !why) for (const part of parts) Object.assign(part, { endedAt: part.isSeen || part.isEager ? 0 : now(), lastMs: 0, earlierMs: 0, pauseMs: 0 });
  outage = why;
  revision = reported;
  for (const part of parts) part.refresh();
}

export class Part {
  /**
   * `read()` requests and draws the content of `box` while that is in view, unless `isCurrent()` knows that nothing has changed.
   * If `isEager`, it also does so out of view at the start, and after an outage. `pauseMsMin()` can lengthen the pause between two reads.
   */
  constructor(box, read, { isCurrent = () => false, pauseMsMin = () => 0, againMs = 2000, unseenAgainMs = Infinity, isEager = false } = {}) {
    Object.assign(this, { box, read, isCurrent, pauseMsMin, againMs, unseenAgainMs, isEager, isSeen: false, endedAt: 0, readAt: 0, lastMs: 0, earlierMs: 0, pauseMs: 0, request: null, error: "" });
    this.note = box.closest("section").querySelector("h2").appendChild(element("small", { class: "freshness" }));
    new IntersectionObserver((entries) => {
      this.isSeen = entries.at(-1).isIntersecting;
    }).observe(box);
    parts.push(this);
  }

  refresh() {
    if (!outage && !this.request && !document.hidden) {
      if (this.isCurrent()) Object.assign(this, { readAt: now(), endedAt: this.endedAt || now(), error: "" });
      else if (this.isDue()) this.readNow();
    }
    this.mark();
  }

  isDue() {
    return !this.endedAt || now() >= this.endedAt + this.pause() + (this.isSeen ? 0 : this.unseenAgainMs);
  }

  pause() {
    return Math.min(PAUSE_MS_MAX, Math.max(this.pauseMs, this.pauseMsMin()));
  }

  async readNow() {
    const request = { at: now() };
    this.request = request;
    const error = await this.read().then(() => "", ({ message }) => message);
    if (request !== this.request) return;
    // One slow answer has probably waited for a leader. Two of three show that the part is large:
    // the answer between them can be fast, because the node remembers its last search for a while.
    const tookMs = error ? 0 : now() - request.at;
    const pauseMs = Math.max(this.againMs, PAUSE_FACTOR * Math.min(tookMs, Math.max(this.lastMs, this.earlierMs)));
    Object.assign(this, { request: null, error, lastMs: tookMs, earlierMs: this.lastMs, pauseMs, endedAt: now() });
    if (!error) this.readAt = now();
    this.mark();
  }

  mark() {
    const isLate = this.request && now() - this.request.at > SILENCE_MS;
    const why = outage || this.error || (isLate ? "no answer yet" : "");
    const ageMs = now() - this.readAt;
    const showsAge = Math.max(ageMs, this.pause() + this.lastMs) > this.againMs + SILENCE_MS; // With long pauses, it would come and go.
    const age = this.readAt && showsAge ? `Read ${duration(ageMs / 1000)} ago.` : "";
    const trouble = why && why !== "loading" ? `Not up to date: ${why}` : "";
    this.box.classList.toggle("old", Boolean(why));
    say(this.note, this.box.hidden ? "" : `${age} ${trouble}`.trim());
  }
}
