// One key with its versions, which can be compared, restored, edited and deleted. It follows the changes of others.

import { go, place } from "./address.js";
import { confirmed } from "./confirmation.js";
import { BINARY_BYTES_MAX, binaryDifference, difference, note } from "./difference.js";
import { byId, bytes as sized, count, duration, element, keepStill, say } from "./dom.js";
import { deleteIfUnchanged, discardThen, editableText, editor, failureOf, hasDraft, hasLease, isLaterVersion, leaseId, leaseWarning, putIfUnchanged, secondsLeft } from "./editor.js";
import { indented } from "./json.js";
import { Part } from "./parts.js";
import { leaveSection } from "./position.js";
import { whyNoNewKey, whyNoWrite } from "./rights.js";
import { exactText, fromBase64, hasCrlf, textOf, visible, visibleText } from "./text.js";
import { revisionOf, versionsOf } from "./versions.js";

const SHOWN_CHARACTERS = 100_000;
const VERSIONS = 20; // Each costs a request, so older ones are read on demand.
const article = byId("key");

/**
 * The key in the article; null while there is none, or an editor. A slow answer for an earlier one is dropped.
 * Once it is read, it has `versions`, `current` and `chosen`.
 */
let shown = null;
let isAsStored = false;

new Part(article, refresh, { isCurrent: () => !(shown?.versions || shown?.mayRetry), unseenAgainMs: 0 });

const isSameKey = (one, other) => one.key === (other?.key ?? "") && (!one.key || one.revision === other.revision);

/** Whether the page may go to another place now. If a draft prevents that, and the user discards it, this calls `again`. */
export function mayMove(next, earlier, again) {
  if (isSameKey(next, earlier) || !hasDraft()) return true;
  discardThen(again);
  return false;
}

/** Show the key of a place, unless it is the one shown. */
export function showKey(next, earlier) {
  if (isSameKey(next, earlier)) return;
  markOpenKey();
  if (next.key) open(next.section === "keys");
  else close();
}

export function openKey(key) {
  if (key !== place().key) go({ key });
  else discardThen(() => go({ key }) && open());
}

/** Disable the buttons that the user may not use, and say why. */
export function showKeyRights() {
  byId("create").disabled = Boolean(whyNoNewKey());
  say(byId("no-create"), whyNoNewKey());
  if (!shown?.chosen) return;
  const why = whyNoWrite(shown.key, "this key");
  for (const button of article.querySelectorAll("#edit, #restore, #delete")) button.disabled = Boolean(why);
  const isBinary = isCurrent(shown) && !byId("edit");
  say(byId("no-change"), why || (isBinary ? "Only text can be edited here. This value is binary, or has mixed line ends; use raftkv put." : ""));
}

export function markOpenKey() {
  for (const button of document.querySelectorAll("#keys .list button.key:not(.folder)")) {
    if (button.dataset.key === place().key) button.setAttribute("aria-current", "true");
    else button.removeAttribute("aria-current");
  }
}

article.addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || !shown) return;
  (document.querySelector("#keys [aria-current]") ?? document.querySelector("#keys ul")).focus();
});

function close() {
  shown = null;
  article.replaceChildren();
  article.hidden = true;
}

/** Show the form for a new key whose name begins as `name`. */
export function createKey(name) {
  if (hasDraft()) return discardThen(() => createKey(name));
  close();
  go({ key: "" });
  const onSaved = (key) => written(key, "Saved.", { changesList: true });
  const onCancelled = () => {
    close();
    byId("create").focus();
  };
  article.hidden = false;
  article.replaceChildren(element("h3", {}, "New key"), editor({ name, compared, onSaved, onCancelled }));
  const field = article.querySelector("input");
  field.focus();
  field.setSelectionRange(name.length, name.length);
}

function edit({ key, current }) {
  shown = null;
  article.replaceChildren(title(key), editor({ item: current, compared, onSaved: () => written(key, "Saved."), onCancelled: () => open() }));
  article.querySelector("textarea").focus();
}

async function compared(draft, current) {
  const legend = element("p", { class: "soft" }, "Your text would change the stored value like this (- removed, + added):");
  return element("div", { class: "conflict" }, legend, element("pre", { class: "value" }, await differenceOf(current, draft)));
}

/** Show the current value of a key after a write, with a message. */
async function written(key, message, { changesList = false, level = "good" } = {}) {
  if (!go({ key, revision: 0 })) return;
  if (changesList) article.dispatchEvent(new Event("written"));
  await open(true, element("p", { role: "status", class: level }, message));
}

/** Show the key of the address as it is, or was, with the versions before. */
async function open(takesFocus = true, message = null) {
  const { key, revision } = place();
  const state = { key, revision, message, wanted: VERSIONS };
  shown = state;
  article.hidden = false;
  article.replaceChildren(title(key));
  if (takesFocus) article.focus({ preventScroll: true });
  try {
    await read(state);
  } catch (error) {
    state.mayRetry = !error.isLasting || error.needsLogin;
    if (state === shown && !state.versions) article.replaceChildren(title(key), element("p", { class: "bad" }, error.message));
  }
  if (state !== shown || document.activeElement !== article) return;
  leaveSection();
  article.scrollIntoView({ block: "nearest" });
}

/** Read the versions, and draw them. An older version stays chosen. */
async function read(state) {
  const found = await versionsOf(state.key, state.revision, state.wanted);
  if (state !== shown) return;
  const keepsChoice = found.versions.length && state.chosen?.mod_revision !== state.versions?.[0]?.mod_revision;
  Object.assign(state, found, { chosen: keepsChoice ? state.chosen : found.versions[0] });
  draw(state);
  await showExpiry(state);
}

/** Follow changes of the open key. */
async function refresh() {
  const state = shown;
  try {
    if (state.versions && (await revisionOf(state.key)) === state.current?.mod_revision) return await showExpiry(state);
    if (state.versions) state.message = null;
    await read(state);
  } catch (error) {
    if (!error.isDenied) throw error;
    if (state === shown) await open(false); // This drops the value, which the user may no longer read.
  }
}

async function showExpiry(state) {
  if (!hasLease(state.current)) return;
  const seconds = await secondsLeft(state.current);
  if (state !== shown) return;
  state.expiry = ` · expires in ${duration(seconds)}`;
  if (isCurrent(state)) say(byId("expiry"), state.expiry);
}

const title = (key) => element("h3", { class: "key" }, visible(fromBase64(key)));
const isCurrent = ({ chosen, current }) => Boolean(chosen) && chosen.mod_revision === current?.mod_revision;

/** Draw the key. Its versions and its value keep their elements, and so their positions. The focus stays on the same button, or else in the article. */
function draw(state) {
  const focused = article.contains(document.activeElement) ? document.activeElement : null;
  if (state.chosen) {
    state.view ??= newView(state);
    state.view.head.replaceChildren(...headOf(state).filter(Boolean));
    state.view.foot.replaceChildren(state.message ?? "");
    showVersions(state);
    showValue(state);
  } else {
    const absence = state.revision ? `The key did not exist at revision ${count(state.revision)}.` : "The key does not exist.";
    state.view = null;
    article.replaceChildren(title(state.key), element("p", {}, absence), state.message ?? "");
  }
  showKeyRights();
  if (focused && !focused.checkVisibility()) (article.querySelector(`[id="${focused.id}"]:not([hidden])`) ?? article).focus({ preventScroll: true });
}

function newView(state) {
  const view = {
    head: element("div"),
    versions: element("div"),
    older: element("button", { id: "older", onclick: () => readOlder(state) }, "Older versions"),
    legend: element("p", { id: "legend", class: "soft" }),
    value: element("pre", { class: "value" }),
    foot: element("div"),
    subject: null, // The version that `value` shows.
    drawings: 0,
  };
  const versions = element("div", { class: "versions", role: "group", "aria-label": "Versions" }, view.versions, view.older);
  article.replaceChildren(title(state.key), view.head, versions, view.legend, view.value, view.foot);
  return view;
}

function headOf(state) {
  const { current, chosen } = state;
  const bytes = fromBase64(chosen.value);
  const text = textOf(bytes);
  const facts = [`revision ${count(chosen.mod_revision)}`, `version ${count(chosen.version)}`, sized(bytes.length), hasCrlf(text) && "CRLF"];
  const lease = isCurrent(state) && hasLease(chosen) ? `lease ${leaseId(chosen.lease)}` : null;
  const button = (id, label, onclick, more = {}) => element("button", { id, onclick, ...more }, label);
  const toggle = () => {
    isAsStored = !isAsStored;
    draw(state);
  };
  const hasLostLease = !current && hasLease(chosen); // As a permanent key, a lock would be held for ever.
  const actions = [
    isCurrent(state) && editableText(chosen) !== null && button("edit", "Edit", () => edit(state), { class: "primary" }),
    !isCurrent(state) && !hasLostLease && button("restore", "Restore this version", () => restore(state)),
    laidOut(text) !== text && button("as-stored", isAsStored ? "Show indented" : "Show as stored", toggle),
    isCurrent(state) && button("delete", "Delete", () => remove(state), { class: "danger" }),
  ];
  return [
    element("p", { class: "soft" }, [...facts, lease].filter(Boolean).join(" · "), element("span", { id: "expiry" }, lease && state.expiry)),
    current ? null : element("p", { class: "warn" }, "The key has been deleted.", hasLostLease ? " This version had a lease, so it cannot be restored: it would never expire." : null),
    element("p", { class: "actions" }, actions.filter(Boolean), element("span", { id: "no-change", class: "soft" })),
  ];
}

async function readOlder(state) {
  state.wanted *= 2;
  try {
    await read(state);
  } catch (error) {
    state.message = element("p", { role: "alert", class: "bad" }, error.message);
    if (state === shown) draw(state);
  }
}

function showVersions(state) {
  const labelOf = (version) => (version.mod_revision === state.current?.mod_revision ? "now" : `revision ${version.mod_revision}`);
  const update = (button, { version, label }) => {
    button.id = `version-${version.mod_revision}`;
    button.onclick = () => {
      Object.assign(state, { chosen: version, message: null });
      draw(state);
    };
    say(button, label);
  };
  const rows = state.versions.map((version) => ({ version, label: labelOf(version) }));
  keepStill(state.view.versions, rows, (row) => row.label, () => element("button"), update, (row) => row.label !== "now");
  for (const button of state.view.versions.children) button.ariaPressed = button.dataset.key === labelOf(state.chosen);
  state.view.older.hidden = !state.hasOlder;
}

const laidOut = (text) => (text.length <= SHOWN_CHARACTERS ? indented(text) : text);

/** Show the value, or for an older version its differences from the current one. */
async function showValue(state) {
  const { chosen, current, view } = state;
  const isCompared = Boolean(current) && !isCurrent(state);
  const subject = isCurrent(state) ? "now" : chosen.mod_revision;
  const drawing = ++view.drawings;
  view.legend.hidden = !isCompared;
  say(view.legend, `- only in revision ${chosen.mod_revision}, + only in the current value`);
  view.value.ariaLabel = isCompared ? "Differences from the current value" : null;
  if (subject !== view.subject) {
    view.subject = subject;
    view.value.scrollTop = 0;
    if (isCompared) view.value.replaceChildren("Comparing.");
  }
  const runs = isCompared ? await differenceOf(chosen, current) : [readable(tidied(fromBase64(chosen.value)))];
  if (drawing === view.drawings) view.value.replaceChildren(...runs);
}

function tidied(bytes, layOut = laidOut) {
  const text = isAsStored ? textOf(bytes) : layOut(textOf(bytes));
  return visibleText(hasCrlf(text) ? text.replaceAll("\r", "") : text);
}

/** Tidying can hide a change, such as one of white space. Such values are compared as they are stored. */
async function differenceOf(earlier, later) {
  const values = [earlier, later].map((item) => fromBase64(item.value));
  const texts = values.map(exactText);
  if (texts.includes(null) && values.some(({ length }) => length > BINARY_BYTES_MAX)) return binaryDifference(...values);
  const tidy = values.map((bytes) => tidied(bytes, indented));
  if (tidy[0] === tidy[1]) return difference(...values.map(visible));
  const ends = texts.map((text) => (text?.includes("\n") ? (hasCrlf(text) ? "CRLF" : "LF") : null));
  const hasOtherEnds = !ends.includes(null) && ends[0] !== ends[1];
  return [...(hasOtherEnds ? [note(`the line ends change from ${ends[0]} to ${ends[1]}`)] : []), ...(await difference(...tidy))];
}

function readable(text) {
  return text.length > SHOWN_CHARACTERS ? `${text.slice(0, SHOWN_CHARACTERS)}\n… the first ${count(SHOWN_CHARACTERS)} of ${count(text.length)} characters` : text;
}

/** Restore an old value, unless the key has changed since it was shown. */
async function restore(state) {
  const { key, chosen, current, versions } = state;
  const known = current ? chosen : versions[0]; // A deleted key counts with its last lease.
  const warning = await leaseWarning(known, current).catch((error) => element("p", { class: "warn" }, `The key now has a lease, and keeps it. ${error.message}`));
  if (warning && !(await confirmed(`Restore the value of revision ${chosen.mod_revision}?`, "Restore", warning))) return;
  const write = (isAnyVersion) => putIfUnchanged(key, chosen.value ?? "", current, isAnyVersion);
  return change(state, current, write, { done: `The value of revision ${chosen.mod_revision} was restored.`, notDone: "Not restored", anyway: "Overwrite any version" });
}

/** Delete the key, unless it has changed since it was shown. */
async function remove(state) {
  const { key, current } = state;
  const after = hasLease(current) ? "It has a lease, so it cannot be restored." : "You can restore it here until the history is compacted.";
  if (!(await confirmed(`Delete ${visible(fromBase64(key))}?`, "Delete", element("p", {}, after)))) return;
  return change(state, current, (isAnyVersion) => deleteIfUnchanged(current, isAnyVersion), { done: "Deleted.", notDone: "Not deleted", anyway: "Delete any version" });
}

async function change(state, seen, write, { done, notDone, anyway }) {
  const conflict = `${notDone}: the key has changed in the meantime.`;
  try {
    let { succeeded, current } = await write(false);
    if (!succeeded && state === shown && isLaterVersion(seen, current) && (await confirmed(conflict, anyway))) ({ succeeded } = await write(true));
    if (state !== shown) return;
    if (succeeded) await written(state.key, done, { changesList: true });
    else await written(state.key, conflict, { level: "bad" });
  } catch (error) {
    state.message = element("p", { role: "alert", class: "bad" }, failureOf(error));
    if (state === shown) draw(state);
  }
}
