// The list of keys: one level of folders, or the keys that contain a text, now or at a revision.

import { folderOf, go, place } from "./address.js";
import { byId, count, counted, element, say } from "./dom.js";
import { hasDraft } from "./editor.js";
import { createKey, markOpenKey, openKey } from "./keys.js";
import { post, userName } from "./server.js";
import { exactText, fromBase64, toBase64, visible, visibleName } from "./text.js";

const SLASH = 0x2f;
const SEARCH_RESULTS = 100;
const entries = document.querySelector("#keys ul");

let prefix = new Uint8Array(); // Not read from its field, which cannot hold every key.
let listing = null;
let hasFailed = false;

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
byId("key").addEventListener("written", list);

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

/** Repeat a listing that failed during an outage. */
export function listAgain() {
  if (hasFailed) list();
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
  listing = { question: { name: folder, text: search, revision }, folder: folderOf(fromBase64(folder)), after: "" };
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
  const { question } = asked;
  const before = entries.children.length;
  hasFailed = false;
  byId("more").hidden = true;
  say(byId("count"), question.text ? "searching" : "reading");
  try {
    let found;
    do {
      found = await post(question.text ? "/page/search" : "/page/folder", { ...question, after: asked.after });
      if (asked !== listing) return; // A newer listing has replaced this one.
      asked.after = found.after;
      entries.append(...found.entries.map((one) => element("li", {}, entry(one, asked))));
      markOpenKey();
    } while (question.text && found.after && entries.children.length - before < SEARCH_RESULTS);
    const matching = question.text ? `${count(entries.children.length)}${found.after ? " or more" : ""} of ` : "";
    say(byId("count"), found.count ? matching + counted(found.count, "key") : "no keys");
  } catch (error) {
    if (asked !== listing) return;
    hasFailed = !asked.after && !error.isLasting;
    say(byId("count"), error.message);
    if (error.isDenied) await offerPermitted(asked);
  }
  if (asked === listing) byId("more").hidden = !asked.after;
}

/** List the prefixes and keys that the user's roles may read, instead of a folder that it may not. */
async function offerPermitted(asked) {
  let permissions;
  try {
    const { roles = [] } = await post("/v3/auth/user/get", { name: userName() });
    const found = await Promise.all(roles.map((role) => post("/v3/auth/role/get", { role })));
    permissions = found.flatMap((role) => role.perm ?? []).filter((one) => one.permType !== "WRITE");
  } catch (error) {
    console.debug(error); // The denial stays on the page.
    return;
  }
  if (asked !== listing || !permissions.length) return;
  const isFolder = new Map(permissions.map((one) => [one.key, Boolean(one.range_end)]));
  const whole = { folder: [] };
  entries.replaceChildren(...[...isFolder].map(([name, is]) => element("li", {}, entry({ name, is_folder: is }, whole))));
  say(byId("count"), `permission denied for this folder; ${userName()} may read these:`);
}

function entry({ name, is_folder: isFolder, keys }, { folder }) {
  const bytes = fromBase64(name);
  const label = element("span", {}, visibleName(bytes.length > folder.length ? bytes.subarray(folder.length) : bytes));
  const onclick = isFolder ? () => enter(bytes) : () => openKey(name);
  const size = isFolder && keys ? element("small", {}, counted(keys, "key")) : null;
  return element("button", { class: isFolder ? "key folder" : "key", title: visible(bytes), "data-key": name, onclick }, label, size);
}
