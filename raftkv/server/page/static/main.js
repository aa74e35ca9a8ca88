// Follows the cluster through the node that served the page, and switches to another node if that one fails.

import { followAddress, go } from "./address.js";
import { byId, duration, say } from "./dom.js";
import { showApplication } from "./application.js";
import { showBackup } from "./backup.js";
import { showDrill } from "./drill.js";
import { hasDraft } from "./editor.js";
import { listAgain, showFolder } from "./folders.js";
import { mayMove, refreshKey, showKey } from "./keys.js";
import { showLeases } from "./leases.js";
import { Charts } from "./charts.js";
import { showMembers, showState } from "./members.js";
import { continued, listen } from "./server.js";
import { showStories } from "./stories.js";

const AGAIN_MS = 300;
const ELSEWHERE_AFTER_MS = 1200;

const charts = new Charts(document.querySelector("#load .charts"));
let others = [];
let lostAt = 0;

function tell(name, data) {
  if (name === "cluster") {
    lostAt = 0;
    byId("lost").hidden = true;
    others = data.members.filter((member) => member.name !== data.by && !member.trouble).flatMap((member) => member.client_urls);
    const contact = byId("contact");
    contact.className = "";
    contact.textContent = `served by ${data.by}`;
    byId("version").textContent = `raftkv ${data.version}, cluster ${data.cluster_id}`;
    showState(data);
    showMembers(data);
    charts.add(data);
    showDrill(data.drill);
    showBackup(data.backup);
    showLeases();
    showApplication();
    if (data.has_quorum) {
      listAgain();
      refreshKey();
    }
  } else if (name === "stories") {
    showStories(data);
  }
}

/** Resolve to the URL if its member serves the page. Loading its icon tests that, because images may be cross-origin. */
function reachable(url) {
  return new Promise((found) => {
    const picture = new Image();
    picture.onload = () => found(url);
    picture.onerror = () => found(null);
    picture.src = `${url}/page/icon.svg?${Date.now()}`;
  });
}

/** Continue at another member. A draft would be lost, so the user can open that member beside it instead. */
async function goElsewhere() {
  let found = null;
  for (const url of others) {
    if (new URL(url).origin !== location.origin) found ??= await reachable(url);
  }
  if (found && !hasDraft()) location.replace(continued(found));
  const button = byId("lost").querySelector("button");
  button.hidden = !found;
  button.onclick = () => open(continued(found), "_blank", "noopener");
  say(byId("lost").firstChild, `This node does not answer. ${hasDraft() ? "Your text stays here until it is back." : "What you see might be outdated."} `);
  byId("lost").hidden = false;
}

async function follow() {
  for (;;) {
    try {
      if (await listen("/page/live", tell)) continue;
    } catch (error) {
      console.debug(error);
    }
    lostAt ||= Date.now();
    const contact = byId("contact");
    contact.className = "lost";
    contact.textContent = `This node has not answered for ${duration((Date.now() - lostAt) / 1000)}.`;
    byId("state").dataset.level = "unknown";
    if (Date.now() - lostAt > ELSEWHERE_AFTER_MS) await goElsewhere();
    await new Promise((later) => setTimeout(later, AGAIN_MS));
  }
}

const SECTIONS = [...document.querySelectorAll("nav a")];
for (const link of document.querySelectorAll("a[href^='#']")) {
  link.addEventListener("click", (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault(); // The link alone would drop the folder and the key from the address.
    const section = byId(link.hash.slice(1));
    go({ section: section.id });
    section.tabIndex = -1;
    section.focus({ preventScroll: true });
    section.scrollIntoView();
  });
}
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, dialog")) return;
  if (event.key === "/") {
    event.preventDefault();
    byId("search").focus();
    byId("search").select();
  } else {
    SECTIONS[[..."1234567890"].indexOf(event.key)]?.click();
  }
});

followAddress({
  mayMove,
  show(place, earlier) {
    showFolder(place, earlier);
    showKey(place, earlier);
  },
});
follow();
