// The newest failed jobs of one queue, which can be retried or deleted.

import { confirmed } from "./confirmation.js";
import { byId, count, counted, element, keepStill, say, time } from "./dom.js";
import { failureOf } from "./editor.js";
import { whyNoWrite } from "./rights.js";
import { post } from "./server.js";
import { fromBase64, textOf, visibleText } from "./text.js";

const panel = byId("failed");
let chosen = null;
let listed = null;
let onChanged = null;

export function chooseQueue(queue, afterChange) {
  chosen = queue;
  onChanged = afterChange;
  panel.hidden = false;
  byId("retry-all").hidden = true;
  say(panel.querySelector("h3"), `Failed jobs of ${visibleText(queue.name)}`);
  panel.querySelector("ul").replaceChildren();
  tell("");
  showFailedRights();
  panel.focus({ preventScroll: true });
  showFailed().then(() => panel.scrollIntoView({ block: "nearest", behavior: "instant" }), (error) => tell(error.message, "bad"));
}

/** Disable the buttons if the user may not use them, and say why. */
export function showFailedRights() {
  const why = chosen ? whyNoWrite(btoa(`${atob(chosen.key)}/failed/`), "this queue") : "";
  panel.disabled = Boolean(why);
  say(byId("no-retry"), why);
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
  listed = found;
  keepStill(panel.querySelector("ul"), found.rows, (job) => `${job.id} ${job.mod_revision}`, (job) => failedJob(queue, job));
  byId("retry-all").hidden = found.count < 2;
  const more = `These are the newest ${found.rows.length} of ${count(found.count)}; raftkv queue list shows all.`;
  say(panel.querySelector(":scope > .soft"), found.is_cut ? more : found.count ? "" : "None.");
}

function failedJob(queue, job) {
  const facts = [counted(job.attempts, "attempt"), job.failed_at && time(job.failed_at), job.worker].filter(Boolean).join(" · ");
  const value = fromBase64(job.value);
  return element(
    "li",
    {},
    element("div", {}, element("b", { class: "key" }, visibleText(job.id)), " ", element("span", { class: "soft" }, visibleText(facts))),
    element("button", { onclick: (event) => retry(queue, job, event.target) }, "Retry"),
    element("button", { class: "danger", onclick: (event) => remove(queue, job, event.target) }, "Delete"),
    element(
      "details",
      {},
      element("summary", { class: "bad" }, visibleText(job.error ?? "no error was recorded")),
      element("pre", {}, visibleText(textOf(value))),
      value.length < job.value_bytes ? element("p", { class: "soft" }, `These are the first ${count(value.length)} of ${count(job.value_bytes)} bytes.`) : null,
      job.traceback ? element("pre", {}, visibleText(job.traceback)) : null,
    ),
  );
}

function retry(queue, job, button) {
  return change(button, async () => {
    const { is_retried: isRetried } = await post("/page/retry", { name: queue.key, text: job.id });
    if (isRetried) tell(`${visibleText(job.id)} is back in its queue.`, "good");
    else tell(`${visibleText(job.id)} was not retried: it is no longer among the failed jobs, or an unfinished job has the same ID.`, "bad");
  });
}

async function remove(queue, job, button) {
  if (!(await confirmed(`Delete the failed job ${visibleText(job.id)} of ${visibleText(queue.name)}?`, "Delete", element("p", {}, "It cannot be retried afterwards.")))) return;
  return change(button, async () => {
    const { is_deleted: isDeleted } = await post("/page/delete-failed", { name: queue.key, text: job.id, revision: job.mod_revision });
    if (isDeleted) tell(`${visibleText(job.id)} was deleted.`, "good");
    else tell(`${visibleText(job.id)} was not deleted: it was retried or deleted in the meantime.`, "bad");
  });
}

async function change(button, write) {
  button.disabled = true;
  try {
    await write();
  } catch (error) {
    tell(failureOf(error), "bad");
  }
  button.disabled = false;
  panel.focus({ preventScroll: true }); // The button is about to disappear.
  await onChanged();
}

/** Retry the jobs that had failed when the list was read, some with each request. A job that fails again stays. */
async function retryAll({ target: button }) {
  const queue = chosen;
  const { count: failedCount, revision } = listed;
  if (!(await confirmed(`Retry all ${counted(failedCount, "failed job")} of ${visibleText(queue.name)}?`, "Retry all"))) return;
  button.disabled = true;
  let retried = 0;
  let skipped = 0;
  const done = () => `Retried ${counted(retried, "job")} of ${visibleText(queue.name)}.`;
  try {
    let found = { after: "", revision };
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
  await onChanged();
}

byId("retry-all").addEventListener("click", retryAll);
