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

/** Store a value, unless the key differs from `seen` (undefined: it does not exist). The key keeps its lease. */
export async function putIfUnchanged(key, value, seen) {
  const { succeeded, responses } = await post("/v3/kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
    success: [{ request_put: { key, value, ignore_lease: Boolean(seen) } }],
    failure: [{ request_range: { key } }],
  });
  return { succeeded, current: responses?.[0].response_range?.kvs?.[0] };
}

/** Delete a key, unless it differs from `seen`. Returns whether it was deleted. */
export async function deleteIfUnchanged({ key, mod_revision }) {
  const { succeeded } = await post("/v3/kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision }],
    success: [{ request_delete_range: { key } }],
  });
  return Boolean(succeeded);
}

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

  /** Store the value, and return whether it is stored. Each version that it would replace needs its own confirmation. */
  async function store(key, value) {
    let seen = item;
    for (;;) {
      const { succeeded, current } = await putIfUnchanged(key, value, seen);
      if (succeeded || (isInDoubt && current && (current.value ?? "") === value)) return true;
      const what = !current ? "was deleted in the meantime" : seen ? "has changed in the meantime" : "exists already";
      const action = hasLease(item) && !hasLease(current) ? "Save as a permanent key" : "Save anyway";
      const details = [await leaseWarning(item, current), current && (await compared({ value }, current))];
      if (!(await savesAnyway(`the key ${what}.`, action, ...details))) return false;
      seen = current;
    }
  }

  async function save(event) {
    event.preventDefault();
    const key = item?.key ?? encoded(field.value);
    const value = encoded(text.includes("\r") ? area.value.replaceAll("\n", "\r\n") : area.value);
    const mistake = isDocument(text) && jsonError(area.value);
    button.disabled = true;
    try {
      if (mistake && !(await savesAnyway("the value was JSON, but your text is not.", "Save anyway", element("p", {}, mistake)))) return;
      if (!(await store(key, value)) || !form.isConnected) return;
      form.remove();
      onSaved(key);
    } catch (error) {
      isInDoubt ||= !error.isLasting;
      trouble.replaceChildren(element("p", { class: "bad" }, failureOf(error)));
    } finally {
      button.disabled = false;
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
