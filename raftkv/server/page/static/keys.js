// One key with its versions, which can be compared, restored and edited.

import { byId, bytes as sized, count, element } from "./dom.js";
import { editableText, editor, failureOf, hasDraft, putIfUnchanged } from "./editor.js";
import { answers, post } from "./server.js";
import { difference, fromBase64, visible } from "./text.js";

const VERSIONS = 20;
const SHOWN_CHARACTERS = 100_000;

let shown = null;

const keepsDraft = () => hasDraft() && !confirm("Discard the text that you have not saved?");

export function openKey(key, revision) {
  if (!keepsDraft()) open(key, revision);
}

/** Show the form for a new key whose name begins as `name`. */
export function createKey(name, onCreated) {
  if (keepsDraft()) return;
  const article = byId("key");
  const onSaved = (key) => {
    onCreated();
    saved(key);
  };
  const onCancelled = () => {
    article.replaceChildren();
    article.hidden = true;
  };
  shown = null;
  article.hidden = false;
  article.replaceChildren(element("h3", {}, "New key"), editor({ name, compared, onSaved, onCancelled }));
  const field = article.querySelector("input");
  field.focus();
  field.setSelectionRange(name.length, name.length);
}

function edit(article, { key, current }) {
  article.replaceChildren(title(key), editor({ item: current, compared, onSaved: saved, onCancelled: () => open(key) }));
  article.querySelector("textarea").focus();
}

async function saved(key) {
  await open(key);
  byId("key").append(element("p", { role: "status", class: "good" }, "Saved."));
}

function compared(draft, current) {
  return element("div", {}, element("p", { class: "soft" }, "Your text would change the stored value like this:"), valueOf(current, draft));
}

async function get(key, revision = 0) {
  const found = await post("/v3/kv/range", { key, revision });
  return { item: found.kvs?.[0], now: Number(found.header.revision) };
}

/** Show a key as it is, or was, with the versions before. */
async function open(key, revision = 0) {
  for (const button of document.querySelectorAll("#keys .list button.key")) {
    if (button.dataset.key === key) button.setAttribute("aria-current", "true");
    else button.removeAttribute("aria-current");
  }
  const article = byId("key");
  const asked = (shown = {}); // A slow answer must not replace another key, or a text that is being edited.
  article.hidden = false;
  article.replaceChildren(title(key));
  try {
    const { item: found } = await get(key, revision);
    const item = found ?? (revision ? undefined : (await lastBeforeDeletions(key)).at(-1));
    if (asked !== shown) return;
    if (!item) {
      article.replaceChildren(title(key), element("p", {}, "The key has been deleted."));
      return;
    }
    const versions = [item, ...(await earlier(key, item))];
    const current = revision ? (await get(key)).item : found;
    if (asked === shown) draw(article, { key, versions, current, chosen: versions[0] });
  } catch (error) {
    if (asked === shown) article.replaceChildren(title(key), element("p", { class: "bad" }, error.message));
  }
}

/** Versions before this one, the newest first, as far as history is kept: those before a deletion, too. */
async function earlier(key, item) {
  const found = [];
  let last = item;
  let deleted = null;
  while (found.length < VERSIONS) {
    if (Number(last.version) > 1) {
      try {
        ({ item: last } = await get(key, Number(last.mod_revision) - 1));
      } catch {
        break; // Compacted.
      }
    } else {
      deleted ??= await lastBeforeDeletions(key);
      const created = Number(last.create_revision);
      last = deleted.findLast((one) => Number(one.mod_revision) < created);
    }
    if (!last) break;
    found.push(last);
  }
  return found;
}

/** The last version before each deletion of the key, the oldest first. */
async function lastBeforeDeletions(key, since = 1) {
  const found = [];
  const watch = { create_request: { key, start_revision: since, prev_kv: true, filters: ["NOPUT"] } };
  for await (const { result } of answers("/v3/watch", watch, { progress_request: {} })) {
    if (!result) break;
    if (result.compact_revision) return lastBeforeDeletions(key, result.compact_revision);
    if (result.created) continue;
    if (!result.events) break; // The requested progress notification: no more events follow.
    found.push(...result.events.map((event) => event.prev_kv).filter(Boolean));
  }
  return found;
}

const title = (key) => element("h3", { class: "key" }, visible(fromBase64(key)));

function draw(article, state) {
  const { key, versions, current, chosen } = state;
  const bytes = fromBase64(chosen.value);
  const isCurrent = chosen.mod_revision === current?.mod_revision;
  const facts = [
    `revision ${count(chosen.mod_revision)}`,
    `version ${count(chosen.version)}`,
    sized(bytes.length),
    chosen.lease && chosen.lease !== "0" ? `lease ${BigInt(chosen.lease).toString(16)}` : null,
  ];
  article.replaceChildren(
    title(key),
    element("p", { class: "soft" }, facts.filter(Boolean).join(" · ")),
    element("div", { class: "versions", role: "group", "aria-label": "Versions" }, versions.map((version) => versionButton(article, state, version))),
    valueOf(chosen, isCurrent ? null : current),
    element("p", { hidden: isCurrent }, element("button", { id: "restore", onclick: () => restore(article, state) }, "Restore this version")),
    element("p", { hidden: !isCurrent || editableText(chosen) === null }, element("button", { id: "edit", onclick: () => edit(article, state) }, "Edit")),
  );
}

function versionButton(article, state, version) {
  const isChosen = version === state.chosen;
  const words = version.mod_revision === state.current?.mod_revision ? "now" : `revision ${version.mod_revision}`;
  return element("button", { "aria-pressed": String(isChosen), onclick: () => draw(article, { ...state, chosen: version }) }, words);
}

/** A value, or for an older version its differences from the current one. */
function valueOf(chosen, current) {
  const text = readable(chosen);
  if (!current) return element("pre", { class: "value" }, text);
  const lines = difference(text, readable(current)).map(([sign, line]) =>
    element("span", { class: { "+": "added", "-": "removed", " ": "" }[sign] }, `${sign} ${line}\n`),
  );
  return element("pre", { class: "value", "aria-label": "Differences from the current value" }, lines);
}

function readable(item) {
  const text = visible(fromBase64(item.value));
  return text.length > SHOWN_CHARACTERS ? `${text.slice(0, SHOWN_CHARACTERS)}\n… ${count(text.length)} characters` : text;
}

/** Restore an old value, unless the key has changed since it was shown. */
async function restore(article, { key, chosen, current }) {
  try {
    const { succeeded } = await putIfUnchanged(key, chosen.value ?? "", current);
    await open(key);
    const said = succeeded ? `The value of revision ${chosen.mod_revision} was restored.` : "Not restored: the key has changed in the meantime.";
    article.append(element("p", { role: "status", class: succeeded ? "good" : "bad" }, said));
  } catch (error) {
    article.append(element("p", { role: "alert", class: "bad" }, failureOf(error)));
  }
}
