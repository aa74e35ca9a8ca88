// Leases with their keys, requested every few seconds while the section is visible.

import { byId, count, duration, element, keep, say } from "./dom.js";
import { Part } from "./parts.js";
import { post } from "./server.js";
import { fromBase64, visible } from "./text.js";

const SHOWN = 30;
const AGAIN_MS = 5000;

new Part(byId("leases"), read, { againMs: AGAIN_MS });

async function read() {
  const { leases = [] } = await post("/v3/lease/leases", {});
  const shown = await Promise.all(leases.slice(0, SHOWN).map(({ ID }) => post("/v3/lease/timetolive", { ID, keys: true })));
  draw(shown.filter((lease) => Number(lease.TTL) > 0), leases.length);
}

function draw(leases, all) {
  const none = byId("no-leases");
  none.hidden = all > 0 && all <= SHOWN;
  say(none, all ? `${count(all)} leases; these are the first ${SHOWN}.` : "No leases.");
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
