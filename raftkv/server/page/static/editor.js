// Creates and edits a text value. A write applies only to the version that the user has seen.

import { element } from "./dom.js";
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

/** Whether the page has a text that is not saved. */
export function hasDraft() {
  return [...document.querySelectorAll("#editor :is(textarea, input)")].some((field) => field.value !== field.dataset.stored);
}

/** Whether the editor may close. If it has a draft, the user decides. */
export const mayDiscard = () => !hasDraft() || confirm("Discard the text that you have not saved?");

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
  const seen = new Map(item ? [[item.key, item]] : []);
  let isInDoubt = false; // An earlier attempt might have stored the value.
  let invalidText = null; // The user has been warned of this text.

  /** Warn once if JSON would no longer be valid. */
  function warnsOfJson() {
    const error = isDocument(text) && area.value !== invalidText && jsonError(area.value);
    if (!error) return false;
    invalidText = area.value;
    button.textContent = "Save anyway";
    trouble.replaceChildren(element("p", { class: "bad" }, `Not saved: the value was JSON, but your text is not. ${error}`));
    return true;
  }

  area.addEventListener("input", () => {
    if (invalidText === null) return;
    invalidText = null;
    button.textContent = "Save";
  });
  area.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !button.disabled) form.requestSubmit();
  });

  async function save(event) {
    event.preventDefault();
    if (warnsOfJson()) return;
    const key = item?.key ?? encoded(field.value);
    const value = encoded(text.includes("\r") ? area.value.replaceAll("\n", "\r\n") : area.value);
    button.disabled = true;
    try {
      const { succeeded, current } = await putIfUnchanged(key, value, seen.get(key));
      const wasStoredBefore = isInDoubt && current && (current.value ?? "") === value;
      if (!form.isConnected) return; // The user has gone on.
      if (succeeded || wasStoredBefore) {
        form.remove();
        onSaved(key);
        return;
      }
      const what = !current ? "was deleted in the meantime" : seen.get(key) ? "has changed in the meantime" : "exists already";
      button.textContent = hasLease(seen.get(key)) && !hasLease(current) ? "Save as a permanent key" : "Save anyway";
      seen.set(key, current);
      trouble.replaceChildren(element("p", { class: "bad" }, `Not saved: the key ${what}.`));
      if (current) trouble.append(await compared({ value }, current));
    } catch (error) {
      isInDoubt ||= !error.isLasting;
      trouble.replaceChildren(element("p", { class: "bad" }, failureOf(error)));
    } finally {
      button.disabled = false;
      if (form.isConnected && document.activeElement === document.body) button.focus();
    }
  }

  const cancel = element("button", { type: "button", onclick: () => mayDiscard() && onCancelled() }, "Cancel");
  const indent = element("button", { id: "indent", type: "button", hidden: indented(area.value) === area.value }, "Indent JSON");
  indent.addEventListener("click", () => {
    area.value = indented(area.value);
    area.focus();
  });
  const form = element("form", { id: "editor", onsubmit: save }, field, area, trouble, element("p", { class: "actions" }, button, cancel, indent));
  return form;
}
