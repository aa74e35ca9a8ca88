// Keys: listed by prefix, now or at a revision; each with its versions, which can be compared and restored.

import { byId, bytes as sized, count, element, say } from "./dom.js";
import { answers, post } from "./server.js";
import { difference, fromBase64, prefixEnd, toBase64, visible } from "./text.js";

const PAGE = 100;
const VERSIONS = 20;
const SHOWN_CHARACTERS = 100_000;
const FIRST = toBase64(Uint8Array.of(0));

let listing = null;
let hasFailed = false;

export function openKeys() {
  const form = document.querySelector("#keys form");
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    list();
  });
  byId("more").addEventListener("click", () => more());
  list();
}

/** Repeat a listing that failed during an outage. */
export function listAgain() {
  if (hasFailed) list();
}

function list() {
  const prefix = new TextEncoder().encode(byId("prefix").value);
  listing = {
    key: prefix.length ? toBase64(prefix) : FIRST,
    range_end: toBase64(prefix.length ? prefixEnd(prefix) : Uint8Array.of(0)),
    revision: Number(byId("revision").value) || 0,
  };
  document.querySelector("#keys ul").replaceChildren();
  return more(true);
}

async function more(isFirst = false) {
  const asked = listing;
  let found;
  hasFailed = false;
  try {
    found = await post("/v3/kv/range", { ...asked, limit: PAGE, keys_only: true });
  } catch (error) {
    hasFailed = isFirst;
    say(byId("count"), error.message);
    return;
  }
  if (asked !== listing) return; // A newer search has replaced this one.
  const keys = (found.kvs ?? []).map((one) => one.key);
  document.querySelector("#keys ul").append(...keys.map((key) => element("li", {}, entry(key, asked.revision))));
  if (isFirst) say(byId("count"), found.count ? `${count(found.count)} key${found.count === "1" ? "" : "s"}` : "no keys");
  byId("more").hidden = !found.more;
  if (keys.length) listing.key = toBase64(Uint8Array.of(...fromBase64(keys.at(-1)), 0));
}

function entry(key, revision) {
  const text = visible(fromBase64(key));
  const button = element("button", { class: "key", title: text, onclick: () => open(key, revision) }, text);
  button.dataset.key = key;
  return button;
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
  article.hidden = false;
  try {
    const { item: found } = await get(key, revision);
    const item = found ?? (revision ? undefined : (await lastBeforeDeletions(key)).at(-1));
    if (!item) {
      article.replaceChildren(title(key), element("p", {}, "The key has been deleted."));
      return;
    }
    const versions = [item, ...(await earlier(key, item))];
    const current = revision ? (await get(key)).item : found;
    draw(article, { key, versions, current, chosen: versions[0] });
  } catch (error) {
    article.replaceChildren(title(key), element("p", { class: "bad" }, error.message));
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
  const compare = { key, target: "MOD", result: "EQUAL", mod_revision: current?.mod_revision ?? "0" };
  const put = { key, value: chosen.value ?? "", ignore_lease: Boolean(current) };
  try {
    const { succeeded } = await post("/v3/kv/txn", { compare: [compare], success: [{ request_put: put }] });
    await open(key);
    const said = succeeded ? `The value of revision ${chosen.mod_revision} was restored.` : "Not restored: the key has changed in the meantime.";
    article.append(element("p", { role: "status", class: succeeded ? "good" : "bad" }, said));
  } catch (error) {
    article.append(element("p", { role: "alert", class: "bad" }, error.message));
  }
}
