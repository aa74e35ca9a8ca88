// The newest failed jobs of one queue, which can be retried or deleted.

import { confirmed } from "./confirmation.js";
import { byId, count, counted, element, keepStill, say, time } from "./dom.js";
import { failureOf } from "./editor.js";
import { whyNoWrite } from "./rights.js";
import { post } from "./server.js";
import { fromBase64, textOf, visibleText } from "./text.js";

const ROWS = 50;
const ROWS_MAX = 800; // As in application.py.
const panel = byId("failed");
const list = panel.querySelector("ul");
let chosen = null;
let listed = null; // The last response. Its rows are the newest up to the revision `until`.
let wanted = ROWS;
let reads = 0;
let onChanged = null;

export function chooseQueue(queue, afterChange) {
  chosen = queue;
  onChanged = afterChange;
  panel.hidden = false;
  byId("retry-all").hidden = true;
  say(panel.querySelector("h3"), `Failed jobs of ${visibleText(queue.name)}`);
  list.replaceChildren();
  listed = null;
  wanted = ROWS;
  tell("");
  showFailedRights();
  panel.focus({ preventScroll: true });
  showFailedOrError(0).then(() => panel.scrollIntoView({ block: "nearest", behavior: "instant" }));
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

const isBeingRead = () => listed !== null && list.matches(":hover, :focus-within, :has(details[open])");
const showFailedOrError = (until) => showFailed(until).catch((error) => tell(error.message, "bad"));

/** Show the newest jobs up to a revision (0: now). While the user reads a full list, new failures must not push its rows out. */
export async function showFailed(until = isBeingRead() && listed.is_cut ? listed.until : 0) {
  const queue = chosen;
  if (!queue) return;
  const thisRead = ++reads;
  const found = await post("/page/failed", { name: queue.key, revision: until, count: wanted }).catch(dropIfDenied);
  if (thisRead !== reads) return;
  if (!until && found.is_cut && isBeingRead()) return showFailed(listed.until);
  const isHeld = Boolean(found.has_newer);
  listed = { ...found, until: until || found.revision, is_cut: found.is_cut || isHeld };
  keepStill(list, found.rows, (job) => `${job.id} ${job.mod_revision}`, (job) => failedJob(queue, job));
  byId("retry-all").hidden = found.count < 2;
  byId("older-failed").hidden = !found.is_cut || wanted === ROWS_MAX;
  byId("newest-failed").hidden = !isHeld;
  const part = `${count(found.rows.length)} of ${count(found.count)}; raftkv queue list --limit 0 shows all.`;
  const note = isHeld ? `These are ${part} New failures are held back while you read.` : found.is_cut ? `These are the newest ${part}` : "";
  say(panel.querySelector(":scope > .soft"), found.count ? note : "None.");
}

function dropIfDenied(error) {
  if (error.isDenied) {
    chosen = null;
    list.replaceChildren();
    for (const part of [panel, byId("older-failed"), byId("newest-failed")]) part.hidden = true;
  }
  throw error;
}

function failedJob(queue, job) {
  const facts = [counted(job.attempts, "attempt"), job.failed_at && time(job.failed_at), job.worker].filter(Boolean).join(" · ");
  const value = fromBase64(job.value);
  return element(
    "li",
    { tabindex: -1 },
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
    const { is_retried: isRetried } = await post("/page/retry", { name: queue.key, text: job.id, revision: job.mod_revision });
    if (isRetried) tell(`${visibleText(job.id)} is back in its queue.`, "good");
    else tell(`${visibleText(job.id)} was not retried: it was retried or deleted in the meantime, or an unfinished job has the same ID.`, "bad");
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
  const row = button.closest("li");
  // The row is about to disappear. With the focus on the next button, a second Enter would act on another job.
  (row.nextElementSibling ?? row.previousElementSibling ?? panel).focus({ preventScroll: true });
  button.disabled = true;
  try {
    await write();
  } catch (error) {
    tell(failureOf(error), "bad");
  }
  button.disabled = row.classList.contains("gone");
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
    tell(`Retried at least ${counted(retried, "job")} of ${visibleText(queue.name)}. Then it stopped, and it is unknown whether more were retried: ${error.message}`, "bad");
  }
  button.disabled = false;
  panel.focus({ preventScroll: true });
  await onChanged();
}

byId("retry-all").addEventListener("click", retryAll);
byId("older-failed").addEventListener("click", async () => {
  const before = list.children.length;
  wanted = Math.min(ROWS_MAX, 2 * wanted);
  await showFailedOrError(listed.until);
  list.children[before]?.focus();
});
byId("newest-failed").addEventListener("click", () => chooseQueue(chosen, onChanged));
