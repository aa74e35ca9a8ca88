// The newest failed jobs of one queue, which can be retried.

import { byId, count, counted, element, keep, say, time } from "./dom.js";
import { failureOf } from "./editor.js";
import { post } from "./server.js";
import { fromBase64, visible, visibleText } from "./text.js";

const panel = byId("failed");
let chosen = null;
let failedCount = 0;
let onRetried = null;

export function chooseQueue(queue, afterRetry) {
  chosen = queue;
  onRetried = afterRetry;
  panel.hidden = false;
  byId("retry-all").hidden = true;
  say(panel.querySelector("h3"), `Failed jobs of ${visibleText(queue.name)}`);
  panel.querySelector("ul").replaceChildren();
  tell("");
  panel.focus({ preventScroll: true });
  showFailed().then(() => panel.scrollIntoView({ block: "nearest" }), (error) => tell(error.message, "bad"));
}

function tell(text, level = "") {
  byId("retried").className = level;
  say(byId("retried"), text);
}

export async function showFailed() {
  const queue = chosen;
  if (!queue) return;
  const found = await post("/page/failed", { name: queue.key });
  if (queue !== chosen) return;
  failedCount = found.count;
  keep(panel.querySelector("ul"), found.rows, (job) => `${job.id} ${job.failed_at}`, (job) => failedJob(queue, job));
  byId("retry-all").hidden = found.count < 2;
  const more = `These are the newest ${found.rows.length} of ${count(found.count)}; raftkv queue list shows all.`;
  say(panel.querySelector(":scope > .soft"), found.is_cut ? more : found.count ? "" : "None.");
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
  panel.focus({ preventScroll: true }); // The button is about to disappear.
  await onRetried();
}

/** Retry the jobs that have failed until now, some with each request. A job that fails again stays. */
async function retryAll({ target: button }) {
  const queue = chosen;
  if (!confirm(`Retry all ${counted(failedCount, "failed job")} of ${visibleText(queue.name)}?`)) return;
  button.disabled = true;
  let retried = 0;
  let skipped = 0;
  const done = () => `Retried ${counted(retried, "job")} of ${visibleText(queue.name)}.`;
  try {
    let found = { after: "", revision: 0 };
    while (found.after !== null) {
      found = await post("/page/retry-all", { name: queue.key, after: found.after, revision: found.revision });
      retried += found.retried;
      skipped += found.skipped;
      tell(`${done()} Keep this page open.`);
    }
    if (skipped) tell(`${done()} Skipped ${count(skipped)}: they are gone, or an unfinished job has the same ID.`, "warn");
    else tell(done(), "good");
  } catch (error) {
    tell(`${done()} Then it stopped: ${error.message}`, "bad");
  }
  button.disabled = false;
  panel.focus({ preventScroll: true });
  await onRetried();
}

byId("retry-all").addEventListener("click", retryAll);
