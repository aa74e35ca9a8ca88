// The leader, the members and the links between them, and the buttons for drills.

import { byId, bytes, clock, count, duration, element, keep, milliseconds, say } from "./dom.js";
import { faultButtons } from "./faults.js";
import { whyNoDrill } from "./rights.js";

const COLOURS = 8;
const colours = new Map();

/** A member has the same colour everywhere on the page. */
export function colourOf(name) {
  if (!colours.has(name)) colours.set(name, `var(--${(colours.size % COLOURS) + 1})`);
  return colours.get(name);
}

export function showState(cluster) {
  const dependsOnZone = cluster.zones && !cluster.zones.any_may_fail;
  byId("state").dataset.level = cluster.level;
  const zones = byId("zones");
  zones.hidden = !cluster.zones?.summary;
  zones.className = dependsOnZone ? "bad" : "good";
  say(zones, cluster.zones?.summary ?? "");
  const spare = byId("spare");
  const [figure, words] = !cluster.has_quorum ? ["!", "no quorum"] : cluster.headline ? ["!", cluster.headline] : [cluster.spare, "more may fail"];
  say(spare.querySelector("b"), figure);
  say(spare.querySelector("span"), words);
  const outage = cluster.zones?.outage?.replace(/^z/, "Z");
  const noLeader = cluster.headline === words ? "No leader" : cluster.headline;
  const lead = [outage, cluster.has_quorum ? `${cluster.leader} leads` : noLeader].filter(Boolean).join(" · ");
  say(document.querySelector("#leading h1"), lead);
  document.title = `${figure} · ${lead} · raftkv`;
  const since = cluster.has_quorum && cluster.leader_since
    ? `since ${clock(cluster.leader_since)}, for ${duration(Math.max(0, cluster.clock - cluster.leader_since))} · term ${cluster.term} · `
    : "";
  // Without a quorum, no voter serves, but some might answer.
  const answering = cluster.members.filter((member) => member.is_voter && !member.trouble).length;
  const voters = cluster.has_quorum
    ? `${cluster.serving} of ${cluster.voters} voters available`
    : `${answering} of ${cluster.voters} voters ${answering === 1 ? "answers" : "answer"}`;
  say(byId("since"), `${since}${voters} · revision ${count(cluster.revision)}${cluster.next_change ? ` · ${cluster.next_change}` : ""}`);
  showFindings(cluster.findings);
}

/** Withdraw the claims of the last report. The table of members stays, in grey. */
export function showUnknown(why) {
  byId("state").dataset.level = "unknown";
  byId("zones").hidden = true;
  say(byId("spare").querySelector("b"), "?");
  say(byId("spare").querySelector("span"), why);
  say(document.querySelector("#leading h1"), "raftkv");
  say(byId("since"), "The state of the cluster is unknown.");
  for (const cell of document.querySelectorAll("#members .health")) say(cell, "unknown");
  document.title = "raftkv";
}

function showFindings(findings) {
  const section = byId("findings");
  section.hidden = !findings.length;
  keep(
    section.querySelector("ul"),
    findings,
    (finding) => finding.check + finding.what,
    (finding) => element("li", {}, element("b", {}, finding.what), element("span"), element("code")),
    (item, finding) => {
      item.className = finding.level;
      item.classList.toggle("forces", finding.check === "quorum" && finding.mend.includes("--force-new-cluster"));
      say(item.querySelector("span"), finding.why);
      say(item.querySelector("code"), finding.mend);
    },
  );
}

export function showMembers(cluster) {
  const withDrills = cluster.members.some((member) => member.takes_drills);
  document.querySelector("#members th.drills").hidden = !withDrills;
  say(byId("no-drill"), withDrills ? whyNoDrill() : "");
  keep(
    document.querySelector("#members > .wide tbody"),
    byZone(cluster),
    (one) => one.id ?? `zone ${one.name}`,
    (one) => (one.id ? newRow(one) : element("tr", { class: "zone" }, element("th", {}, element("b"), " ", element("span")))),
    (row, one) => (one.id ? showMember(row, one, withDrills, Boolean(cluster.zones)) : showZone(row.firstChild, one, cluster.has_quorum, withDrills)),
  );
  showTieBreaker(cluster.tie_breaker, cluster.voters);
  showLinks(cluster.members);
}

/** The rows of the table: each zone, followed by its members. Only members have an ID. */
function byZone({ zones, members }) {
  if (!zones) return members;
  const rows = zones.each.flatMap((zone) => [zone, ...members.filter((member) => zone.members.includes(member.name))]);
  const others = members.filter((member) => !rows.includes(member));
  return others.length ? [...rows, { name: "" }, ...others] : rows;
}

function showZone(cell, zone, hasQuorum, withDrills) {
  const [name, state] = cell.children;
  const [level, text] = stateOf(zone, hasQuorum);
  cell.colSpan = withDrills ? CELLS.length : CELLS.length - 1;
  say(name, zone.name ? `Zone ${zone.name}` : "No known zone");
  state.className = level;
  say(state, text);
}

function stateOf(zone, hasQuorum) {
  if (!zone.name) return ["warn", "counts as lost with each zone"];
  if (zone.is_down) return ["bad", "is down"];
  if (!hasQuorum) return ["", ""];
  return zone.may_fail ? ["good", "the cluster survives its loss"] : ["bad", "its loss would stop the cluster"];
}

function showTieBreaker(record, voters) {
  const line = byId("tie-breaker");
  line.hidden = !record;
  if (!record) return;
  const successors = record.successors.join(" or ") || "no member";
  const last = record.half.length ? `, won by ${record.half.join(" and ")}` : "";
  const use = [2, 4].includes(voters) ? `if half of the members fail, ${successors} can take over` : `not needed for ${voters} voting members`;
  say(line, `Tie-breaker ${record.address} (term ${record.term}${last}): ${use}.`);
}

const CELLS = ["", "", "behind", "log write", "database", "disk free", "watches", "", ""];

function newRow(member) {
  const name = element("span", { class: "name" });
  name.style.setProperty("--own", colourOf(member.name));
  const row = element("tr", {}, CELLS.map((label) => element("td", label ? { "data-label": label } : {})));
  const [first, , , , database, , , health, drills] = row.children;
  first.append(name, element("small"));
  database.append(element("span"), element("meter", { class: "bar", min: 0, max: 1, high: 0.9 }));
  health.className = "health";
  drills.className = "drills";
  drills.append(...faultButtons(member.name));
  return row;
}

function showMember(row, member, withDrills, isGrouped) {
  const [first, role, behind, write, database, disk, watches, health, drills] = row.children;
  const isSilent = Boolean(member.trouble);
  row.className = isSilent ? "silent" : "";
  say(first.querySelector(".name"), member.name);
  say(first.querySelector("small"), [!isGrouped && member.zone, member.version].filter(Boolean).join(" · "));
  say(role, member.role);
  role.className = member.role === "leader" ? "leader" : member.role === "no leader" || isSilent ? "bad" : "";
  say(behind, member.entries_behind == null ? "–" : member.entries_behind ? `${count(member.entries_behind)} entries` : "0");
  say(write, isSilent || !member.log_syncs ? "–" : milliseconds(member.log_sync_ms / member.log_syncs));
  say(database.querySelector("span"), isSilent ? "–" : bytes(member.database_bytes));
  const meter = database.querySelector("meter");
  meter.hidden = isSilent;
  meter.value = isSilent ? 0 : member.database_bytes / member.quota_bytes;
  meter.title = isSilent ? "" : `of a quota of ${bytes(member.quota_bytes)}`;
  say(disk, isSilent ? "–" : bytes(member.disk_free_bytes));
  say(watches, isSilent ? "–" : count(member.watches) + (member.watches_behind ? ` (${count(member.watches_behind)} behind)` : ""));
  const reasons = member.symptoms ?? [];
  say(health, member.trouble ?? (reasons.join("; ") || (member.health === "well" ? "healthy" : member.health)));
  health.classList.toggle("bad", isSilent || member.health !== "well" || reasons.length > 0);
  drills.hidden = !withDrills;
  for (const button of drills.querySelectorAll("button")) button.disabled = isSilent || !member.takes_drills || Boolean(whyNoDrill());
}

function showLinks(members) {
  const [head, body] = document.querySelectorAll("#links thead tr, #links tbody");
  keep(head, [{ name: "" }, ...members], (member) => member.name, () => element("th"), (cell, member) => say(cell, member.name));
  keep(body, members, (member) => member.name, () => element("tr", {}, element("th")), (row, member) => {
    say(row.firstChild, member.name);
    while (row.children.length < members.length + 1) row.append(element("td"));
    while (row.children.length > members.length + 1) row.lastChild.remove();
    members.forEach((other, at) => showLink(row.children[at + 1], member, other));
  });
}

function showLink(cell, member, other) {
  const link = member.links?.[other.name];
  const trouble = link?.trouble ?? other.links?.[member.name]?.trouble; // Only one side might have noticed.
  cell.className = trouble ? "cut" : "";
  cell.title = link ? (trouble ?? `last message ${milliseconds(link.heard_ms)} ago`) : "";
  if (member.name === other.name) say(cell, "");
  else if (link && trouble) say(cell, "cut");
  else if (!link?.round_trip_ms || other.trouble) say(cell, "?"); // The time is that of earlier messages.
  else say(cell, link.round_trip_ms.toFixed(link.round_trip_ms < 10 ? 2 : 0));
}
