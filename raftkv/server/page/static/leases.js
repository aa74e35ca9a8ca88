// Leases with their keys, requested every few seconds while the section is visible.

import { followFilter, place } from "./address.js";
import { byId, count, duration, element, keep, say } from "./dom.js";
import { hasLease, leaseId } from "./editor.js";
import { Part } from "./parts.js";
import { readRights } from "./rights.js";
import { post } from "./server.js";
import { fromBase64, visible } from "./text.js";

const PAGE_ROWS = 30; // Each costs a request.
const KEYS_MAX = 1000;
const KEYS_IN_ROW = 5;
const AGAIN_MS = 5000;

let page = 0;
let reads = 0;

const part = new Part(byId("leases"), read, { againMs: AGAIN_MS });

followFilter("leases", () => {
  page = 0;
  part.readNow();
});

for (const [id, step] of [["previous-leases", -1], ["next-leases", 1]]) {
  byId(id).addEventListener("click", () => {
    page = Math.max(0, page + step);
    part.readNow();
  });
}

async function read() {
  const thisRead = ++reads;
  const { ids: all, describe, scope } = await allLeases().catch((error) => (error.isDenied ? readableLeases() : Promise.reject(error)));
  if (thisRead !== reads) return;
  const text = place().leases.trim().toLowerCase();
  const ids = text ? all.filter((ID) => leaseId(ID).includes(text)) : all;
  const lastPage = Math.max(0, Math.ceil(ids.length / PAGE_ROWS) - 1);
  page = Math.min(page, lastPage);
  const first = page * PAGE_ROWS;
  const leases = await Promise.all(ids.sort((one, other) => Number(BigInt(one) - BigInt(other))).slice(first, first + PAGE_ROWS).map(describe));
  if (thisRead !== reads) return;
  const range = `These are leases ${count(first + 1)} to ${count(first + leases.length)} of ${count(ids.length)}.`;
  say(byId("no-leases"), `${lastPage ? range : ids.length ? "" : text ? "No ID contains this text." : "No leases."} ${scope}`.trim());
  byId("lease-pages").hidden = !lastPage;
  byId("previous-leases").ariaDisabled = page === 0; // A disabled button would lose the focus.
  byId("next-leases").ariaDisabled = page === lastPage;
  draw(leases.filter((lease) => Number(lease.TTL ?? 0) >= 0)); // The TTL is 0 during the last second, and -1 afterwards.
}

async function allLeases() {
  const { leases = [] } = await post("/v3/lease/leases", {});
  return { ids: leases.map(({ ID }) => ID), describe: (ID) => post("/v3/lease/timetolive", { ID, keys: true }), scope: "" };
}

/** The leases of the keys that the user may read. A node lists all leases only to a user who may read all their keys. */
async function readableLeases() {
  const readable = (await readRights()).permissions.filter((one) => one.permType !== "WRITE");
  const found = await Promise.all(readable.map(({ key, range_end }) => post("/v3/kv/range", { key, range_end, keys_only: true, limit: KEYS_MAX })));
  const keysOf = new Map();
  for (const { key, lease } of found.flatMap((one) => one.kvs ?? []).filter(hasLease)) keysOf.set(lease, (keysOf.get(lease) ?? new Set()).add(key));
  const describe = async (ID) => ({ ...(await post("/v3/lease/timetolive", { ID })), keys: [...keysOf.get(ID)] });
  const covered = found.some((one) => one.more) ? `the first ${count(KEYS_MAX)} keys of each prefix` : "the keys";
  return { ids: [...keysOf.keys()], describe, scope: `This covers ${covered} that you may read.` };
}

function draw(leases) {
  keep(document.querySelector("#leases tbody"), leases, (lease) => lease.ID, newRow, showLease);
}

function newRow() {
  const number = (label) => element("td", { class: "n", "data-label": label });
  const keys = element("td", { class: "lines", "data-label": "keys" }, element("span"), element("details", {}, element("summary"), element("span")));
  return element("tr", {}, element("td", { class: "key" }), number("remaining"), number("TTL"), keys);
}

function showLease(row, { ID, TTL = 0, grantedTTL, keys = [] }) {
  const id = leaseId(ID);
  const names = (first, end) => keys.slice(first, end).map((key) => visible(fromBase64(key))).join(", ");
  const [firstKeys, rest] = row.lastChild.children;
  [id, duration(Number(TTL)), duration(Number(grantedTTL))].forEach((text, at) => say(row.children[at], text));
  say(firstKeys, names(0, KEYS_IN_ROW));
  rest.hidden = keys.length <= KEYS_IN_ROW;
  say(rest.firstChild, `and ${count(keys.length - KEYS_IN_ROW)} more`);
  say(rest.lastChild, names(KEYS_IN_ROW, KEYS_MAX) + (keys.length > KEYS_MAX ? ` …; raftkv lease timetolive ${id} --keys shows all.` : ""));
}
