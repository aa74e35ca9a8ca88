// Queues with their failed jobs, locks and schedules. Each table is requested only while its section is visible.

import { byId, clock, count, counted, day, duration, element, keep, say } from "./dom.js";
import { failureOf } from "./editor.js";
import { post } from "./server.js";
import { fromBase64, visible, visibleText } from "./text.js";

const AGAIN_MS = 2000;
const PAUSE_FACTOR = 20; // A long table is requested less often, so that it keeps the node busy for little of the time.
const PAUSE_MS_MAX = 60_000;

const time = (text) => (text ? `${day(Date.parse(text) / 1000)} ${clock(Date.parse(text) / 1000)}` : "–");
const elapsed = (seconds) => (seconds == null ? "–" : duration(seconds));

class Table {
  /** `cells(row)` returns the texts of a row, and `decorate(tr, row)` does the rest. */
  constructor(name, { none, command, cells, decorate = () => {}, onDrawn = () => {} }) {
    Object.assign(this, { name, none, command, cells, decorate, onDrawn, section: byId(name), isSeen: false, nextAt: 0, asks: 0 });
    new IntersectionObserver((entries) => {
      this.isSeen = entries.at(-1).isIntersecting;
      this.showIfDue();
    }).observe(this.section);
  }

  showIfDue() {
    if (this.isSeen && !document.hidden && Date.now() >= this.nextAt) this.show();
  }

  async show() {
    const [began, ask, note] = [Date.now(), ++this.asks, this.section.querySelector(".note")];
    this.nextAt = Infinity;
    try {
      const { rows, is_cut: isCut } = await post(`/page/${this.name}`, {});
      if (ask !== this.asks) return;
      this.draw(rows ?? []);
      say(note, !rows ? "Searching the keys." : isCut ? `There are more; ${this.command} shows all.` : rows.length ? "" : this.none);
      note.classList.remove("bad");
      await this.onDrawn();
    } catch (error) {
      say(note, `Not up to date: ${error.message}`);
      note.classList.add("bad");
    }
    this.nextAt = Date.now() + Math.min(PAUSE_MS_MAX, Math.max(AGAIN_MS, PAUSE_FACTOR * (Date.now() - began)));
  }

  draw(rows) {
    const table = this.section.querySelector("table");
    const headings = [...table.querySelectorAll("th")];
    const cell = (heading, at) => element("td", { class: at ? heading.className : "key", "data-label": at ? heading.textContent : null }, element("span"));
    table.hidden = !rows.length;
    keep(table.tBodies[0], rows, (row) => row.key, () => element("tr", {}, headings.map(cell)), (line, row) => {
      [row.name, ...this.cells(row)].forEach((text, at) => say(line.children[at].firstChild, visibleText(text)));
      this.decorate(line, row);
    });
  }
}

const queues = new Table("queues", {
  none: "No queue that you may read has jobs.",
  command: "raftkv queue count",
  cells: ({ counts, oldest_waiting_s: oldest }) => [...[counts.waiting, counts.running, counts.delayed, counts.failed].map(count), elapsed(oldest)],
  decorate(line, queue) {
    const cell = line.children[4];
    const button = cell.children[1] ?? cell.appendChild(element("button", { class: "danger", title: "Show the failed jobs", onclick: () => choose(queue) }));
    say(button, count(queue.counts.failed));
    button.hidden = !queue.counts.failed;
    cell.firstChild.hidden = !button.hidden;
  },
  onDrawn: showFailed,
});

const member = (one) => [one.process ?? `lease ${one.lease}`, one.value && one.value !== one.process ? `(${one.value})` : ""].join(" ").trim();

const locks = new Table("locks", {
  none: "No lock that you may read is held.",
  command: "raftkv locks",
  cells({ kind, slots, holders, waiters, waiting }) {
    const more = waiting > waiters.length ? [`and ${count(waiting - waiters.length)} more`] : [];
    return [
      kind === "semaphore" ? `semaphore, ${counted(slots, "slot")}` : kind,
      holders.map((one) => (one.duration_s == null ? member(one) : `${member(one)} for ${duration(one.duration_s)}`)).join("\n"),
      [...waiters.map((one, at) => `${at + 1}. ${member(one)}`), ...more].join("\n") || "–",
    ];
  },
});

const LATE_S = 60;

function stateOf({ processes, last_run: lastRun, last_success: lastSuccess, is_done: isDone, attempt, overdue_s: overdue }) {
  const run = !lastRun ? "not run yet" : isDone ? (lastRun === lastSuccess ? "succeeded" : "given up") : processes && attempt ? `attempt ${attempt}` : "interrupted";
  return overdue >= LATE_S ? `${run}, ${duration(overdue)} overdue` : run;
}

const schedules = new Table("schedules", {
  none: "There is no schedule that you may read.",
  command: "raftkv queue schedules",
  cells: (one) => [`${one.period} ${one.timezone}`.trim() || "–", count(one.processes), stateOf(one), time(one.last_success), time(one.next_run)],
  decorate(line, one) {
    line.children[2].classList.toggle("bad", !one.processes);
    line.children[3].classList.toggle("bad", /given up|overdue/.test(stateOf(one)));
  },
});

export function showApplication() {
  for (const table of [queues, locks, schedules]) table.showIfDue();
}

let chosen = null;

function choose(queue) {
  chosen = queue;
  byId("failed").hidden = false;
  say(byId("failed").querySelector("h3"), `Failed jobs of ${visibleText(queue.name)}`);
  byId("failed").querySelector("ul").replaceChildren();
  tell("");
  byId("failed").scrollIntoView({ block: "nearest" });
  showFailed().catch((error) => tell(error.message, "bad"));
}

function tell(text, level = "") {
  byId("retried").className = level;
  say(byId("retried"), text);
}

async function showFailed() {
  const queue = chosen;
  if (!queue) return;
  const { rows, is_cut: isCut } = await post("/page/failed", { name: queue.key });
  if (queue !== chosen) return;
  keep(byId("failed").querySelector("ul"), rows, (job) => `${job.id} ${job.failed_at}`, (job) => failedJob(queue, job));
  say(byId("failed").querySelector(":scope > .soft"), isCut ? "There are more; raftkv queue list shows all." : rows.length ? "" : "None.");
}

function failedJob(queue, job) {
  const facts = [counted(job.attempts, "attempt"), job.failed_at && time(job.failed_at), job.worker].filter(Boolean).join(" · ");
  return element(
    "li",
    {},
    element("div", {}, element("b", { class: "key" }, visibleText(job.id)), " ", element("span", { class: "soft" }, visibleText(facts))),
    element("button", { onclick: (event) => retry(queue, job, event.target) }, "Retry"),
    element(
      "details",
      {},
      element("summary", { class: "bad" }, visibleText(job.error ?? "no error was recorded")),
      element("pre", {}, visible(fromBase64(job.value))),
      job.traceback ? element("pre", {}, visibleText(job.traceback)) : null,
    ),
  );
}

async function retry(queue, job, button) {
  button.disabled = true;
  try {
    const { is_retried: isRetried } = await post("/page/retry", { name: queue.key, text: job.id });
    if (isRetried) tell(`${visibleText(job.id)} is back in its queue.`, "good");
    else tell(`${visibleText(job.id)} was not retried: it is no longer among the failed jobs, or an unfinished job has the same ID.`, "bad");
  } catch (error) {
    tell(failureOf(error), "bad");
  }
  button.disabled = false;
  await queues.show();
}
