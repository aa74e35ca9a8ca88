// Creates and edits a text value. A write applies only to the version that the user has seen.

import { element } from "./dom.js";
import { post } from "./server.js";
import { exactText, fromBase64, toBase64 } from "./text.js";

const CONTROL = /[\u0000-\u0008\u000b\u000c\u000e-\u001f]/;
const encoded = (text) => toBase64(new TextEncoder().encode(text));

/** The text of a value, or null unless a text area preserves it. That turns every line break into LF. */
export function editableText(item) {
  const text = exactText(fromBase64(item.value));
  if (text === null || CONTROL.test(text)) return null;
  return text.includes("\r") && /\r(?!\n)|(?<!\r)\n/.test(text) ? null : text;
}

/** Whether the page has a text that is not saved. */
export function hasDraft() {
  const area = document.querySelector("#editor textarea");
  return Boolean(area) && area.value !== area.dataset.stored;
}

/** Store a value, unless the key differs from `seen` (undefined: it does not exist). The key keeps its lease. */
export async function putIfUnchanged(key, value, seen) {
  const { succeeded, responses } = await post("/v3/kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
    success: [{ request_put: { key, value, ignore_lease: Boolean(seen) } }],
    failure: [{ request_range: { key } }],
  });
  return { succeeded, current: responses?.[0].response_range?.kvs?.[0] };
}

/** The message for a write that has no result. */
export const failureOf = (error) => (error.isLasting ? error.message : `It is unknown whether this was stored: ${error.message}`);

/**
 * A form for the value of `item`, or without it for a new key whose name begins as `name`.
 * `compared(draft, current)` draws the differences of a concurrent change.
 */
export function editor({ item, name, compared, onSaved, onCancelled }) {
  const text = item ? editableText(item) : "";
  const area = element("textarea", { rows: 12, spellcheck: "false", "aria-label": "Value" });
  area.value = text;
  area.dataset.stored = area.value;
  const field = item ? null : element("input", { class: "key", required: true, spellcheck: "false", "aria-label": "Key", value: name });
  const button = element("button", { id: "save" }, "Save");
  const trouble = element("div", { role: "alert" });
  const seen = new Map(item ? [[item.key, item]] : []);

  async function save(event) {
    event.preventDefault();
    const key = item?.key ?? encoded(field.value);
    const value = encoded(text.includes("\r") ? area.value.replaceAll("\n", "\r\n") : area.value);
    button.disabled = true;
    try {
      const { succeeded, current } = await putIfUnchanged(key, value, seen.get(key));
      if (succeeded) {
        form.remove();
        onSaved(key);
        return;
      }
      const what = !current ? "was deleted in the meantime" : seen.get(key) ? "has changed in the meantime" : "exists already";
      seen.set(key, current);
      button.textContent = "Save anyway";
      trouble.replaceChildren(element("p", { class: "bad" }, `Not saved: the key ${what}.`), ...(current ? [compared({ value }, current)] : []));
    } catch (error) {
      trouble.replaceChildren(element("p", { class: "bad" }, failureOf(error)));
    } finally {
      button.disabled = false;
    }
  }

  const cancel = element("button", { type: "button", onclick: onCancelled }, "Cancel");
  const form = element("form", { id: "editor", onsubmit: save }, field, area, trouble, element("p", {}, button, " ", cancel));
  return form;
}
