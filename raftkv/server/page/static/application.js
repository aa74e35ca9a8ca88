// Queues, locks and schedules. A table is requested while its section is visible; the queues also now and then, for the top of the page.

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
  }

  async read() {
    const ask = ++this.asks;
    const { rows, is_cut: isCut } = await post(`/page/${this.name}`, this.question);
    if (ask !== this.asks) return;
    this.draw(rows ?? [], isCut);
    say(this.section.querySelector(".note"), !rows ? "Searching the keys." : isCut ? `There are more; ${this.command} shows all.` : rows.length ? "" : this.none);
    await this.onDrawn(rows ?? [], isCut);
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
  async onDrawn(rows, isCut) {
    showFailedCount(rows.filter((queue) => queue.counts.failed), isCut);
    if (queues.part.isSeen) await showFailed();
  },
  unseenAgainMs: UNSEEN_AGAIN_MS,
});

function showFailedCount(failing, isCut) {
  const total = failing.reduce((sum, queue) => sum + queue.counts.failed, 0);
  const where = failing.length === 1 ? visibleText(failing[0].name) : counted(failing.length, "queue");
  byId("attention").hidden = !total;
  say(byId("attention").firstChild, `${isCut ? "At least " : ""}${counted(total, "failed job")} in ${where}`);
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
    listOf(waiters.map((one, at) => `${at + 1}. ${member(one)}`), waiting),
  ],
  onDrawn(rows) {
    const isExpanded = Boolean(locks.question.count);
    byId("all-members").hidden = !isExpanded && rows.every((lock) => lock.holding + lock.waiting === lock.holders.length + lock.waiters.length);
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
