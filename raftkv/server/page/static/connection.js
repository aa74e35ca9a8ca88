// The connection to the node that served the page. It decides whether the page is current, and moves to another member if not.
// A page of `raftkv page` stays where it is, because the command changes the member.

import { fragmentInView } from "./address.js";
import { byId, duration, now, say } from "./dom.js";
import { hasDraft } from "./editor.js";
import { continueAt, isLoginNeeded, isRelayed, relayRefusal } from "./login.js";
import { refreshParts, SILENCE_MS } from "./parts.js";
import { listen } from "./server.js";

const TICK_MS = 250;
const AGAIN_MS = 300;
const REFUSED_AGAIN_MS = 1000;
const BROKEN_MS = 1200; // A closed connection is clearer than silence, so the page waits less.
const SWITCH_MS = 50;
const FIRST_REPORT_MS = 2000; // The next member waits this long for one that hangs.
const PROBE_MS = 2000;
const MOVE_MS = 10_000; // A second move would cancel the first one, which might only be slow.

let cluster = null;
let heardAt = 0;
let lostAt = Infinity; // The node counts as lost from this time, unless it answers before.
let crowding = ""; // The message of a node that has no room for this page.
let searchAt = 0;
let elsewhere = null; // The URL of a member that has answered in the last search.
let hasSearched = false;

const isLost = () => now() >= lostAt;

/** Call `show[name](data)` with each event of the node, and `show.unknown(why)` while there is no current one. */
export async function follow(show) {
  lostAt = now() + SILENCE_MS;
  setInterval(() => judge(show), TICK_MS);
  for (;;) {
    if (document.hidden) await untilVisible();
    const error = await listen("/page/live", (name, data) => receive(show, name, data)).catch((thrown) => thrown);
    if (error) console.debug(error);
    if (document.hidden) continue;
    crowding = error?.isCrowded ? error.message : "";
    const hasAnswered = error?.needsLogin || error?.isCrowded;
    const isSwitching = isRelayed && !error && now() - heardAt < SILENCE_MS; // The command has left its member.
    if (isSwitching) lostAt = heardAt + SILENCE_MS + FIRST_REPORT_MS;
    else lostAt = hasAnswered ? now() + REFUSED_AGAIN_MS + SILENCE_MS : Math.min(lostAt, now() + BROKEN_MS);
    await new Promise((later) => setTimeout(later, hasAnswered ? REFUSED_AGAIN_MS : isSwitching ? SWITCH_MS : AGAIN_MS));
  }
}

/** A browser opens only six connections to a node, so a hidden tab has no stream. Its silence is not the node's. */
async function untilVisible() {
  lostAt = Infinity;
  while (document.hidden) await new Promise((changed) => document.addEventListener("visibilitychange", changed, { once: true }));
  lostAt = now() + SILENCE_MS;
}

function receive(show, name, data) {
  show[name]?.(data); // A member of another version can have other events.
  if (name !== "cluster") return;
  cluster = data;
  crowding = "";
  heardAt = now();
  lostAt = heardAt + SILENCE_MS;
  judge(show);
}

/** Why the page does not know the state of the cluster; empty if it does. */
function doubt() {
  if (isLost()) return "no answer";
  if (isLoginNeeded()) return "not logged in";
  if (crowding) return "too many pages";
  return now() - heardAt < SILENCE_MS ? "" : "loading";
}

function judge(show) {
  const why = doubt();
  document.body.classList.toggle("stale", Boolean(why));
  if (why) show.unknown(why);
  refreshParts(why || (cluster.has_quorum ? "" : "no quorum"), cluster?.revision);
  const silence = `${isRelayed ? "No member has" : "This node has not"} answered${heardAt ? ` for ${duration((now() - heardAt) / 1000)}` : ""}.`;
  byId("contact").className = isLost() ? "lost" : "";
  say(byId("contact"), isLost() ? silence : why ? crowding || relayRefusal() : `served by ${cluster.by}`);
  const needsOther = isLost() || (!why && !cluster.has_quorum);
  if (!needsOther) [elsewhere, hasSearched] = [null, false];
  else if (!isRelayed && now() >= searchAt) goElsewhere();
  showNotice(needsOther);
}

function showNotice(needsOther) {
  const [text, button] = byId("lost").children;
  const silent = isRelayed ? "No member answers, or raftkv page has ended." : "This node does not answer.";
  const reachesNone = hasSearched && !elsewhere && cluster?.members.length > 1;
  const advice = reachesNone ? "This browser reaches no other member. If one runs, the command raftkv page opens it. " : "";
  const lost = `${silent} ${hasDraft() ? "Your text stays here." : "Everything in grey is old."} ${advice}`;
  const cutOff = "This node is cut off from a member that is running. The others may have a quorum. ";
  say(text, isLost() ? lost : elsewhere ? cutOff : "No quorum here: writes fail, and everything in grey is old. ");
  document.body.classList.toggle("cut-off", Boolean(elsewhere));
  button.hidden = !elsewhere;
  button.onclick = () => continueAt(elsewhere, fragmentInView(), { inNewTab: true });
  byId("lost").hidden = !needsOther;
}

/**
 * Continue at another member if this node is lost. The user decides if a draft would be lost, or if this node only lacks a quorum:
 * the other member might lack one, too, and send the page back.
 */
async function goElsewhere() {
  searchAt = Infinity;
  elsewhere = await otherMember();
  hasSearched = true;
  const moves = elsewhere && isLost() && !hasDraft();
  searchAt = now() + (moves ? MOVE_MS : AGAIN_MS);
  if (moves) continueAt(elsewhere, fragmentInView());
}

/**
 * The URL of another member that serves the page, or null. All are asked at once: one that was down might be back.
 * If this node has no quorum, the members that it reaches are no better.
 */
export async function otherMember() {
  const others = (cluster?.members ?? []).filter((member) => member.name !== cluster.by && (isLost() || cluster.has_quorum || member.trouble));
  const urls = others.flatMap((member) => member.client_urls).filter((url) => !`${url}/`.startsWith(`${location.origin}/`));
  return Promise.any(urls.map(probe)).catch(() => null);
}

/** Resolve to the URL if its member sends its icon in time. The icon is all that a member gives to other origins. */
function probe(url) {
  return new Promise((resolve, reject) => {
    const picture = new Image();
    picture.onload = () => resolve(url);
    picture.onerror = reject;
    picture.src = `${url}/page/icon.svg?${now()}`;
    setTimeout(() => {
      picture.removeAttribute("src"); // This frees the connection to a member that hangs.
      reject();
    }, PROBE_MS);
  });
}
