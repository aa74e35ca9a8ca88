// Leases with their keys, requested every few seconds while the section is visible.

import { byId, count, duration, element, keep, say } from "./dom.js";
import { hasLease } from "./editor.js";
import { Part } from "./parts.js";
import { readRights } from "./rights.js";
import { post } from "./server.js";
import { fromBase64, visible } from "./text.js";

const SHOWN = 30;
const KEYS_MAX = 1000;
const AGAIN_MS = 5000;

new Part(byId("leases"), read, { againMs: AGAIN_MS });

async function read() {
  const { leases, note } = await allLeases().catch((error) => (error.isDenied ? readableLeases() : Promise.reject(error)));
  say(byId("no-leases"), note);
  draw(leases.filter((lease) => Number(lease.TTL) > 0));
}

const noteOn = (all) => (all > SHOWN ? `${count(all)} leases; these are the first ${SHOWN}.` : all ? "" : "No leases.");

async function allLeases() {
  const { leases = [] } = await post("/v3/lease/leases", {});
  const shown = await Promise.all(leases.slice(0, SHOWN).map(({ ID }) => post("/v3/lease/timetolive", { ID, keys: true })));
  return { leases: shown, note: noteOn(leases.length) };
}

/** The leases of the keys that the user may read. A node lists all leases only to a user who may read all their keys. */
async function readableLeases() {
  const readable = (await readRights()).permissions.filter((one) => one.permType !== "WRITE");
  const found = await Promise.all(readable.map(({ key, range_end }) => post("/v3/kv/range", { key, range_end, keys_only: true, limit: KEYS_MAX })));
  const keysOf = new Map();
  for (const { key, lease } of found.flatMap((one) => one.kvs ?? []).filter(hasLease)) keysOf.set(lease, (keysOf.get(lease) ?? new Set()).add(key));
  const described = async ([ID, keys]) => ({ ...(await post("/v3/lease/timetolive", { ID })), keys: [...keys] });
  const scope = found.some((one) => one.more) ? `the first ${count(KEYS_MAX)} keys of each prefix` : "the keys";
  return { leases: await Promise.all([...keysOf].slice(0, SHOWN).map(described)), note: `${noteOn(keysOf.size)} This covers ${scope} that you may read.` };
}

function draw(leases) {
  keep(
    document.querySelector("#leases tbody"),
    leases,
    (lease) => lease.ID,
    () => element("tr", {}, element("td", { class: "key" }), element("td", { class: "n" }), element("td", { class: "n" }), element("td")),
    (row, lease) => {
      const keys = lease.keys ?? [];
      const told = keys.slice(0, 5).map((key) => visible(fromBase64(key))).join(", ");
      [BigInt(lease.ID).toString(16), duration(Number(lease.TTL)), duration(Number(lease.grantedTTL)), keys.length > 5 ? `${told} and ${keys.length - 5} more` : told].forEach(
        (text, at) => say(row.children[at], text),
      );
    },
  );
}
