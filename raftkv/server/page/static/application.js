// Queues, locks and schedules. A table is requested while its section is visible; the queues also now and then, for the top of the page.

import { followFilter, place } from "./address.js";
import { byId, count, counted, duration, element, keepStill, say, time } from "./dom.js";
import { chooseQueue, showFailed } from "./failed.js";
import { Part } from "./parts.js";
import { post } from "./server.js";
import { visibleText } from "./text.js";

const UNSEEN_AGAIN_MS = 30_000;
const MEMBERS_MAX = 800; // As in application.py.
const VALUE_CHARACTERS_MAX = 100;

const elapsed = (seconds) => (seconds == null ? "–" : duration(seconds));

class Table {
  /** `cells(row)` returns the texts of a row, and `decorate(tr, row)` does the rest. */
  constructor(name, { none, command, cells, decorate = () => {}, onDrawn = () => {}, unseenAgainMs = Infinity }) {
    Object.assign(this, { name, none, command, cells, decorate, onDrawn, section: byId(name), asks: 0, question: {} });
    this.part = new Part(this.section, () => this.read(), { unseenAgainMs, isEager: unseenAgainMs < Infinity });
    followFilter(name, () => this.part.readNow());
  }

  async read() {
    const ask = ++this.asks;
    const text = place()[this.name];
    const found = await post(`/page/${this.name}`, { ...this.question, text });
    if (ask !== this.asks) return;
    this.draw(found.rows ?? [], found.is_cut);
    say(this.section.querySelector(".note"), this.noteOn(found, text));
    await this.onDrawn(found, text);
  }

  noteOn({ rows, is_cut: isCut, is_searched: isSearched }, text) {
    if (!rows) return "Searching the keys.";
    if (!isCut) return rows.length ? "" : text ? "No name contains this text." : this.none;
    if (!isSearched) return `There are more than this page can search; ${this.command} shows all.`;
    return `There are more than these ${count(rows.length)}. Search for part of a name, or run ${this.command}.`;
  }

  draw(rows, isCut) {
    const table = this.section.querySelector("table");
    const headings = [...table.querySelectorAll("th")];
    const cell = (heading, at) => element("td", { class: at ? heading.className : "key", "data-label": at ? heading.textContent : null }, element("span"));
    table.hidden = !rows.length;
    const update = (line, row) => {
      [row.name, ...this.cells(row)].forEach((text, at) => say(line.children[at].firstChild, visibleText(text)));
      this.decorate(line, row);
    };
    const isBeyond = (row) => isCut && atob(row.key) > atob(rows.at(-1)?.key ?? "");
    if (this.filter !== place()[this.name]) table.tBodies[0].replaceChildren(); // Rows under the pointer would stay, struck out.
    this.filter = place()[this.name];
    keepStill(table.tBodies[0], rows, (row) => row.key, () => element("tr", {}, headings.map(cell)), update, isBeyond);
  }
}

const queues = new Table("queues", {
  none: "No queue that you may read has jobs.",
  command: "raftkv queue count",
  cells: ({ counts, oldest_waiting_s: oldest }) => [...[counts.waiting, counts.running, counts.delayed, counts.failed].map(count), elapsed(oldest)],
  decorate(line, queue) {
    const cell = line.children[4];
    const button = cell.children[1] ?? cell.appendChild(element("button", { class: "danger", title: "Show the failed jobs", onclick: () => chooseQueue(queue, () => queues.part.readNow()) }));
    say(button, count(queue.counts.failed));
    button.hidden = !queue.counts.failed;
    cell.firstChild.hidden = !button.hidden;
  },
  async onDrawn(found, text) {
    if (queues.part.isSeen) await showFailed();
    showFailedCount(text ? await post("/page/queues", { is_failing: true }) : found);
  },
  unseenAgainMs: UNSEEN_AGAIN_MS,
});

/** Show the failed jobs of all queues at the top of the page. */
function showFailedCount({ rows, is_cut: isCut, has_all_failing: hasAll }) {
  const failing = (rows ?? []).filter((queue) => queue.counts.failed);
  const total = failing.reduce((sum, queue) => sum + queue.counts.failed, 0);
  const where = failing.length === 1 ? visibleText(failing[0].name) : counted(failing.length, "queue");
  const isPartial = isCut && !hasAll;
  const jobs = `${counted(total, "failed job")} in ${where}`;
  byId("attention").hidden = !total && !isPartial;
  say(byId("attention").firstChild, !isPartial ? jobs : `${total ? `At least ${jobs}. ` : ""}Not all queues were checked for failed jobs.`);
}

const beginning = (text) => (text.length > VALUE_CHARACTERS_MAX ? `${text.slice(0, VALUE_CHARACTERS_MAX)}…` : text);
const member = (one) => [one.process ?? `lease ${one.lease}`, one.value && one.value !== one.process ? `(${beginning(one.value)})` : ""].join(" ").trim();
const holder = (one) => (one.duration_s == null ? member(one) : `${member(one)} for ${duration(one.duration_s)}`);

/** Lines for the first of `total` members, and one for the rest. */
function listOf(lines, total) {
  const more = `and ${count(total - lines.length)} more${lines.length < MEMBERS_MAX ? "" : "; raftkv locks shows all"}`;
  return [...lines, ...(total > lines.length ? [more] : [])].join("\n") || "–";
}

const locks = new Table("locks", {
  none: "No lock that you may read is held.",
  command: "raftkv locks",
  cells: ({ kind, slots, holders, holding, waiters, waiting }) => [
    kind === "semaphore" ? `semaphore, ${counted(slots, "slot")}` : kind,
    listOf(holders.map(holder), holding),
    listOf(waiters.map((one, at) => `${at + 1}. ${member(one)}${one.is_shared ? ", shared" : kind === "shared" && one.is_shared === false ? ", exclusive" : ""}`), waiting),
  ],
  onDrawn({ rows }) {
    const isExpanded = Boolean(locks.question.count);
    byId("all-members").hidden = !isExpanded && (rows ?? []).every((lock) => lock.holding + lock.waiting === lock.holders.length + lock.waiters.length);
    say(byId("all-members"), isExpanded ? "Show fewer holders and waiters" : "Show more holders and waiters");
  },
});

byId("all-members").addEventListener("click", () => {
  locks.question = locks.question.count ? {} : { count: MEMBERS_MAX };
  locks.part.readNow();
});

const LATE_S = 60;

function stateOf({ processes, last_run: lastRun, last_success: lastSuccess, is_done: isDone, attempt, overdue_s: overdue }) {
  const run = !lastRun ? "not run yet" : isDone ? (lastRun === lastSuccess ? "succeeded" : "given up") : processes && attempt ? `attempt ${attempt}` : "interrupted";
  return overdue >= LATE_S ? `${run}, ${duration(overdue)} overdue` : run;
}

new Table("schedules", {
  none: "There is no schedule that you may read.",
  command: "raftkv queue schedules",
  cells: (one) => [`${one.period} ${one.timezone}`.trim() || "–", count(one.processes), stateOf(one), time(one.last_success), time(one.next_run)],
  decorate(line, one) {
    line.children[2].classList.toggle("bad", !one.processes);
    line.children[3].classList.toggle("bad", /given up|overdue/.test(stateOf(one)));
  },
});
