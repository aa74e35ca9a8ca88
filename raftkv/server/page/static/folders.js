// The list of keys: one level of folders, or the keys that contain a text, now or at a revision.

import { byId, count, counted, element, say } from "./dom.js";
import { createKey, openKey } from "./keys.js";
import { post } from "./server.js";
import { exactText, fromBase64, toBase64, visible, visibleName } from "./text.js";

const SLASH = 0x2f;
const SEARCH_RESULTS = 100;
const entries = document.querySelector("#keys ul");

let prefix = new Uint8Array(); // Not read from its field, which cannot hold every key.
let listing = null;
let hasFailed = false;

export function openFolders() {
  byId("prefix").addEventListener("input", (event) => {
    prefix = new TextEncoder().encode(event.target.value);
  });
  document.querySelector("#keys form").addEventListener("submit", (event) => {
    event.preventDefault();
    list();
  });
  byId("more").addEventListener("click", more);
  byId("create").addEventListener("click", () => createKey(exactText(folderOf(prefix)) ?? "", list));
  list();
}

/** Repeat a listing that failed during an outage. */
export function listAgain() {
  if (hasFailed) list();
}

const folderOf = (bytes) => bytes.subarray(0, bytes.lastIndexOf(SLASH) + 1);

function enter(folder) {
  prefix = folder;
  byId("prefix").value = visible(folder);
  byId("search").value = "";
  list();
}

function list() {
  const question = { name: toBase64(prefix), text: byId("search").value, revision: Number(byId("revision").value) || 0 };
  listing = { question, folder: folderOf(prefix), after: "" };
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
    } while (question.text && found.after && entries.children.length - before < SEARCH_RESULTS);
    const matching = question.text ? `${count(entries.children.length)}${found.after ? " or more" : ""} of ` : "";
    say(byId("count"), found.count ? matching + counted(found.count, "key") : "no keys");
  } catch (error) {
    if (asked !== listing) return;
    hasFailed = !asked.after && !error.isLasting;
    say(byId("count"), error.message);
  }
  byId("more").hidden = !asked.after;
}

function entry({ name, is_folder: isFolder, keys }, { folder, question }) {
  const bytes = fromBase64(name);
  const label = element("span", {}, visibleName(bytes.length > folder.length ? bytes.subarray(folder.length) : bytes));
  const onclick = isFolder ? () => enter(bytes) : () => openKey(name, question.revision);
  const size = isFolder ? element("small", {}, counted(keys, "key")) : null;
  return element("button", { class: isFolder ? "key folder" : "key", title: visible(bytes), "data-key": name, onclick }, label, size);
}
