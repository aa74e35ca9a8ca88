// The list of keys: one level of folders, or the keys that contain a text, now or at a revision.

import { folderOf, go, place } from "./address.js";
import { byId, count, counted, element, keepStill, say } from "./dom.js";
import { hasDraft } from "./editor.js";
import { createKey, markOpenKey, openKey } from "./keys.js";
import { userName } from "./login.js";
import { Part, storeRevision } from "./parts.js";
import { readRights } from "./rights.js";
import { post } from "./server.js";
import { exactText, fromBase64, toBase64, visible, visibleName } from "./text.js";

const SLASH = 0x2f;
const ROWS = 100;
const KEYS_A_MS = 5; // The node counts or searches all keys below the folder, so the pause between two reads grows with their number.
const entries = document.querySelector("#keys ul");

let prefix = new Uint8Array(); // Not read from its field, which cannot hold every key.
let listing = null;

const part = new Part(entries.parentElement, () => read(listing, [], ""), { isCurrent, isEager: true, pauseMsMin: () => listing.count / KEYS_A_MS });

byId("prefix").addEventListener("input", (event) => {
  prefix = new TextEncoder().encode(event.target.value);
});
document.querySelector("#keys > form").addEventListener("submit", (event) => {
  event.preventDefault();
  browse({ folder: toBase64(prefix), search: byId("search").value, revision: Number(byId("revision").value) || 0 });
});
byId("more").addEventListener("click", async () => {
  const before = entries.children.length;
  await more();
  entries.children[before]?.firstChild.focus();
});
byId("create").addEventListener("click", () => createKey(exactText(folderOf(prefix)) ?? ""));
byId("key").addEventListener("written", () => part.readNow());

const isSameList = (one, other) => ["folder", "search", "revision"].every((part) => one[part] === other?.[part]);

/** Show the list of a place, unless it is the one shown. */
export function showFolder(next, earlier) {
  if (isSameList(next, earlier)) return;
  prefix = fromBase64(next.folder);
  byId("prefix").value = visible(prefix);
  byId("search").value = next.search;
  byId("revision").value = next.revision || "";
  list();
}

/** Whether another request would add nothing: one is under way, or the store has not changed since the last one. */
function isCurrent() {
  const { request, readAt, question } = listing;
  return Boolean(request) || (readAt !== null && (question.revision > 0 || readAt === storeRevision()));
}

/** Go to a list, or read it again. The open key closes, unless it has a draft. */
function browse(changes) {
  if (isSameList({ ...place(), ...changes }, place())) list();
  else go(hasDraft() ? changes : { ...changes, key: "" });
}

function enter(folder) {
  browse({ folder: toBase64(folder), search: "" });
  entries.focus({ preventScroll: true });
}

function list() {
  const { folder, search, revision } = place();
  listing = { question: { name: folder, text: search, revision }, folder: folderOf(fromBase64(folder)), rows: [], after: "", wanted: 0, count: 0, readAt: null };
  entries.replaceChildren();
  drawPath(listing.folder);
  return more();
}

function drawPath(folder) {
  const step = (label, end) => element("button", { class: "key", onclick: () => enter(folder.subarray(0, end)) }, label);
  const steps = [step("all keys", 0)];
  for (let start = 0, end; (end = folder.indexOf(SLASH, start) + 1); start = end) steps.push(step(visible(folder.subarray(start, end)), end));
  byId("path").replaceChildren(...steps);
}

async function more() {
  const asked = listing;
  asked.wanted = asked.rows.length + ROWS;
  byId("more").hidden = true;
  say(byId("count"), asked.question.text ? "searching" : "reading");
  try {
    await read(asked, asked.rows, asked.after);
  } catch (error) {
    if (asked === listing) say(byId("count"), error.message);
  }
}

/** Continue `rows` after a name, until the listing has as many as are wanted. */
async function read(asked, rows, after) {
  const { question } = asked;
  const request = { revision: after ? asked.readAt : (storeRevision() ?? 0) };
  const isWanted = () => asked === listing && asked.request === request; // A newer request replaces this one.
  asked.request = request;
  asked.readAt = null;
  try {
    let found = { after };
    do {
      found = await post(question.text ? "/page/search" : "/page/folder", { ...question, after: found.after });
      if (!isWanted()) return;
      rows = [...rows, ...found.entries];
      if (rows.length > asked.rows.length) draw(asked, rows, found.after);
    } while (found.after && rows.length < asked.wanted);
    draw(asked, rows, found.after);
    asked.readAt = request.revision;
    asked.count = found.count;
    const matching = question.text ? `${count(rows.length)}${found.after ? " or more" : ""} of ` : "";
    say(byId("count"), found.count ? matching + counted(found.count, "key") : "no keys");
  } catch (error) {
    if (!isWanted()) return;
    if (!error.isLasting || error.needsLogin) throw error;
    if (error.isDenied && (await offerPermitted(asked))) return;
    if (!isWanted()) return;
    draw(asked, [], "");
    say(byId("count"), error.message);
  } finally {
    if (isWanted()) {
      asked.request = null;
      byId("more").hidden = !asked.after;
    }
  }
}

function draw(asked, rows, after, folder = asked.folder) {
  Object.assign(asked, { rows, after });
  const showSize = (line, { keys, is_folder: isFolder }) => say(line.querySelector("small"), isFolder && keys ? counted(keys, "key") : "");
  const isBeyond = (one) => after && atob(one.name) > atob(after);
  keepStill(entries, rows, (one) => `${one.is_folder} ${one.name} ${folder.length}`, (one) => element("li", {}, entry(one, folder)), showSize, isBeyond);
  markOpenKey();
}

/** List the prefixes and keys that the user's roles may read, instead of a folder that it may not. Returns whether there are any. */
async function offerPermitted(asked) {
  let permissions;
  try {
    permissions = (await readRights()).permissions.filter((one) => one.permType !== "WRITE");
  } catch (error) {
    console.debug(error); // The denial stays on the page.
    return false;
  }
  if (asked !== listing || !permissions.length) return false;
  const isFolder = new Map(permissions.map((one) => [one.key, Boolean(one.range_end)]));
  draw(asked, [...isFolder].map(([name, is]) => ({ name, is_folder: is })), "", []);
  say(byId("count"), `permission denied for this folder; ${userName()} may read these:`);
  return true;
}

function entry({ name, is_folder: isFolder }, folder) {
  const bytes = fromBase64(name);
  const label = element("span", {}, visibleName(bytes.length > folder.length ? bytes.subarray(folder.length) : bytes));
  const onclick = isFolder ? () => enter(bytes) : () => openKey(name);
  return element("button", { class: isFolder ? "key folder" : "key", title: visible(bytes), "data-key": name, onclick }, label, element("small"));
}
