// The address of the page. Its fragment has the section, the folder and the key, so that links, Back and a failover keep them:
//
//     #keys?folder=app/&search=db&revision=120&key=app/db/host
//
// Names are percent-encoded bytes. Without `folder`, the list shows the folder of the key.
// The filter of a table has the name of its section: #queues?queues=mail

import { byId } from "./dom.js";
import { claimHistoryEntry, historyMark } from "./login.js";
import { scrollToSection, sectionInView } from "./position.js";
import { fromBase64, toBase64 } from "./text.js";

const SLASH = 0x2f;
const TABLES = ["queues", "locks", "schedules", "leases"];
const utf8 = (text) => new TextEncoder().encode(text);

export const folderOf = (bytes) => bytes.subarray(0, bytes.lastIndexOf(SLASH) + 1);
const folderOfKey = (key) => toBase64(folderOf(fromBase64(key)));

function encoded(bytes) {
  return String.fromCharCode(...bytes).replace(/[^\w/.:@~-]/g, (byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`);
}

function decoded(text) {
  const parts = text.split(/%([0-9a-f]{2})/i);
  return Uint8Array.from(parts.flatMap((part, at) => (at % 2 ? parseInt(part, 16) : [...utf8(part)])));
}

/** A place. `folder` and `key` are in base64, as in requests; an empty key means that none is open. */
function parsed(fragment) {
  const [, section, query] = /^#?([^?]*)\??(.*)$/s.exec(fragment);
  const fields = new Map([...query.matchAll(/([^&=]+)=([^&]*)/g)].map(([, name, value]) => [name, decoded(value)]));
  const text = (name) => new TextDecoder().decode(fields.get(name));
  const key = toBase64(fields.get("key") ?? []);
  const folder = fields.has("folder") ? toBase64(fields.get("folder")) : folderOfKey(key);
  const filters = Object.fromEntries(TABLES.map((name) => [name, text(name)]));
  return { ...filters, section, folder, search: text("search"), revision: /^\d{1,15}$/.test(text("revision")) ? Number(text("revision")) : 0, key };
}

function fragmentOf({ section, folder, search, revision, key, ...filters }) {
  const fields = [
    folder !== folderOfKey(key) && `folder=${encoded(fromBase64(folder))}`,
    search && `search=${encoded(utf8(search))}`,
    revision && `revision=${revision}`,
    key && `key=${encoded(fromBase64(key))}`,
    ...TABLES.map((name) => filters[name] && `${name}=${encoded(utf8(filters[name]))}`),
  ].filter(Boolean);
  return `#${section}${fields.length ? "?" : ""}${fields.join("&")}`;
}

let current = null;
let follower = null;
const filterFollowers = new Map();

export const place = () => current;

/** The fragment of the place, with the section to which the user has scrolled. */
export const fragmentInView = () => fragmentOf({ ...current, section: sectionInView() });

/**
 * Call `show(place, earlier)` now and after each move, also if the place is the same.
 * `mayMove(place, earlier, again)` can keep the page where it is, and call `again` later.
 */
export function followAddress({ show, mayMove }) {
  follower = { show, mayMove };
  claimHistoryEntry();
  current = parsed(location.hash);
  addEventListener("popstate", () => {
    claimHistoryEntry();
    const next = parsed(location.hash);
    if (!mayMove(next, current, () => go(next))) {
      history.pushState(historyMark(), "", fragmentOf(current));
      return;
    }
    if (next.section !== current.section) scrollToSection(byId(next.section));
    arrive(next);
  });
  scrollToSection(byId(current.section));
  showFilters(null);
  show(current, null);
}

/** Connect the filter of a table to the address. `read()` is called when it is submitted, or has changed. */
export function followFilter(table, read) {
  const form = byId(table).querySelector("form");
  filterFollowers.set(table, read);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const text = form.elements[0].value;
    if (text === current[table]) read();
    else go({ section: table, [table]: text });
  });
}

function showFilters(earlier) {
  for (const [table, read] of filterFollowers) {
    if (current[table] === (earlier?.[table] ?? "")) continue;
    byId(table).querySelector("form input").value = current[table];
    read();
  }
}

/** Change parts of the place, with an entry in the browser's history. Returns whether the page has moved. */
export function go(changes) {
  const next = { ...current, section: "keys", ...changes };
  if (!follower.mayMove(next, current, () => go(changes))) return false;
  if (fragmentOf(next) !== fragmentOf(current)) history.pushState(historyMark(), "", fragmentOf(next));
  arrive(next);
  return true;
}

function arrive(next) {
  const earlier = current;
  current = next;
  showFilters(earlier);
  follower.show(next, earlier);
}
