// Creates and edits a text value. A write applies only to the version that the user has seen.

import { confirmed } from "./confirmation.js";
import { duration, element } from "./dom.js";
import { indented, isDocument, jsonError } from "./json.js";
import { post } from "./server.js";
import { exactText, fromBase64, hasCrlf, toBase64 } from "./text.js";

const CONTROL = /[\u0000-\u0008\u000b\u000c\u000e-\u001f]/;
const encoded = (text) => toBase64(new TextEncoder().encode(text));

/** The text of a value, or null unless a text area preserves it. That turns every line break into LF. */
export function editableText(item) {
  const text = exactText(fromBase64(item.value));
  if (text === null || CONTROL.test(text)) return null;
  return text.includes("\r") && !hasCrlf(text) ? null : text;
}

export const hasLease = (item) => Boolean(item?.lease) && item.lease !== "0";

/** The ID of a lease as the commands print it. */
export const leaseId = (id) => BigInt.asUintN(64, BigInt(id)).toString(16).padStart(16, "0");

/** The seconds until the lease of a key ends. */
export async function secondsLeft(item) {
  const { TTL: seconds = 0 } = await post("/v3/lease/timetolive", { ID: item.lease });
  return Number(seconds);
}

/** A warning if the user knows a value as `known`, and would write it to `current`, which differs in whether it expires; else null. */
export async function leaseWarning(known, current) {
  if (hasLease(known) === hasLease(current)) return null;
  if (hasLease(known)) return element("p", { class: "warn" }, "The key had a lease, but would now be permanent, and never expire.");
  return element("p", { class: "warn" }, `The key now has a TTL or a lease, and keeps it: this value would expire in ${duration(await secondsLeft(current))}.`);
}

const fields = () => [...document.querySelectorAll("#editor :is(textarea, input)")];

/** Whether the page has a text that is not saved. */
export const hasDraft = () => fields().some((field) => field.value !== field.dataset.stored);

/** Call `proceed`, which closes the editor. If that has a draft, the user decides first. */
export async function discardThen(proceed) {
  if (hasDraft() && !(await confirmed("Discard the text that you have not saved?", "Discard"))) return;
  for (const field of fields()) field.dataset.stored = field.value;
  proceed();
}

addEventListener("beforeunload", (event) => {
  if (hasDraft()) event.preventDefault();
});

/** The condition that a key is still `seen` (undefined: it does not exist). With `isAnyVersion`, only whether it expires must be the same. */
function unchanged(key, seen, isAnyVersion) {
  if (!isAnyVersion) return [{ key, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }];
  return [
    { key, target: "CREATE", result: "EQUAL", create_revision: seen.create_revision },
    { key, target: "LEASE", result: hasLease(seen) ? "NOT_EQUAL" : "EQUAL", lease: "0" },
  ];
}

/** Apply an operation, unless the key differs from `seen`. Returns whether it `succeeded`, and the `current` key without a value that was put. */
async function applyIfUnchanged(operation, key, seen, isAnyVersion) {
  const { succeeded, responses } = await post("/v3/kv/txn", {
    compare: unchanged(key, seen, isAnyVersion),
    success: [operation, { request_range: { key, keys_only: true } }],
    failure: [{ request_range: { key } }],
  });
  return { succeeded, current: responses.at(-1).response_range?.kvs?.[0] };
}

/** Store a value. The key keeps its lease. */
export const putIfUnchanged = (key, value, seen, isAnyVersion) => applyIfUnchanged({ request_put: { key, value, ignore_lease: Boolean(seen) } }, key, seen, isAnyVersion);
export const deleteIfUnchanged = (seen, isAnyVersion) => applyIfUnchanged({ request_delete_range: { key: seen.key } }, seen.key, seen, isAnyVersion);

/** Whether a key has only got another value. If that happens all the time, no write for a certain version ever succeeds. */
export const isLaterVersion = (seen, current) => Boolean(seen && current) && seen.create_revision === current.create_revision && hasLease(seen) === hasLease(current);

/** The message for a write that has no result. */
export const failureOf = (error) => (error.isLasting ? error.message : `It is unknown whether this was stored: ${error.message}`);

/**
 * A form for the value of `item`, or without it for a new key whose name begins as `name`.
 * `compared(draft, current)` resolves to the differences of a concurrent change.
 */
export function editor({ item, name, compared, onSaved, onCancelled }) {
  const text = item ? editableText(item) : "";
  const area = element("textarea", { rows: 12, spellcheck: "false", "aria-label": "Value" });
  area.value = text;
  area.dataset.stored = area.value;
  const field = item ? null : element("input", { class: "key", required: true, spellcheck: "false", "aria-label": "Key", value: name });
  if (field) field.dataset.stored = field.value;
  const button = element("button", { id: "save", class: "primary" }, "Save");
  const trouble = element("div", { role: "alert" });
  let isInDoubt = false; // An earlier attempt might have stored the value.

  function saveOnControlEnter(event) {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (!button.disabled) form.requestSubmit();
  }

  /** Say why nothing was saved, and ask. If the user cancels, the reason stays below the text. */
  async function savesAnyway(why, action, ...details) {
    if (!form.isConnected) return false; // The user has gone on.
    trouble.replaceChildren();
    const isWanted = await confirmed(`Not saved: ${why}`, action, ...details);
    if (!isWanted) trouble.replaceChildren(element("p", { class: "bad" }, `Not saved: ${why}`), ...details.filter(Boolean));
    return isWanted;
  }

  /** Store the value, and return the key as it is then; null if the user declines. Each version that it would replace needs a confirmation. */
  async function store(key, value) {
    let seen = item;
    let isAnyVersion = false;
    for (;;) {
      const { succeeded, current } = await putIfUnchanged(key, value, seen, isAnyVersion);
      if (succeeded || (isInDoubt && current && (current.value ?? "") === value)) return current;
      isAnyVersion = seen !== item && isLaterVersion(seen, current);
      const what = !current ? "was deleted in the meantime" : seen ? "has changed in the meantime" : "exists already";
      const action = hasLease(item) && !hasLease(current) ? "Save as a permanent key" : isAnyVersion ? "Overwrite any version" : "Save anyway";
      const details = [await leaseWarning(item, current), current && (await compared({ value }, current))];
      if (!(await savesAnyway(`the key ${what}.`, action, ...details))) return null;
      seen = current;
    }
  }

  /** Go on editing a key that was stored, because the user has typed more during the request. */
  function keepEditing(stored, sent) {
    item = stored;
    isInDoubt = false;
    area.dataset.stored = sent;
    if (field) field.dataset.stored = field.value;
    trouble.replaceChildren(element("p", { class: "warn" }, "The earlier text was stored, but not what you have typed since."));
  }

  async function save(event) {
    event.preventDefault();
    const key = item?.key ?? encoded(field.value);
    const value = encoded(text.includes("\r") ? area.value.replaceAll("\n", "\r\n") : area.value);
    const mistake = isDocument(text) && jsonError(area.value);
    const sent = area.value;
    button.disabled = true;
    if (field) field.readOnly = true;
    try {
      if (mistake && !(await savesAnyway("the value was JSON, but your text is not.", "Save anyway", element("p", {}, mistake)))) return;
      const stored = await store(key, value);
      if (!stored || !form.isConnected) return;
      if (area.value !== sent) return keepEditing(stored, sent);
      form.remove();
      onSaved(key);
    } catch (error) {
      isInDoubt ||= !error.isLasting;
      trouble.replaceChildren(element("p", { class: "bad" }, failureOf(error)));
    } finally {
      button.disabled = false;
      if (field) field.readOnly = Boolean(item);
      if (form.isConnected && !form.contains(document.activeElement) && !document.activeElement.closest("#login, input")) area.focus({ preventScroll: true });
      trouble.firstChild?.scrollIntoView({ block: "nearest" });
    }
  }

  const cancel = element("button", { type: "button", onclick: () => discardThen(onCancelled) }, "Cancel");
  const indent = element("button", { id: "indent", type: "button", hidden: indented(area.value) === area.value }, "Indent JSON");
  indent.addEventListener("click", () => {
    area.value = indented(area.value);
    area.focus();
  });
  const form = element("form", { id: "editor", onsubmit: save, onkeydown: saveOnControlEnter }, field, area, element("p", { class: "actions" }, button, cancel, indent), trouble);
  return form;
}
