// Follows the cluster through the node that served the page, and switches to another node if that one fails.

import { byId, duration } from "./dom.js";
import { showApplication } from "./application.js";
import { showBackup } from "./backup.js";
import { showDrill } from "./drill.js";
import { hasDraft } from "./editor.js";
import { listAgain, openFolders } from "./folders.js";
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
    if (data.has_quorum) listAgain();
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

async function goElsewhere() {
  for (const url of others) {
    if (new URL(url).origin !== location.origin && (await reachable(url))) {
      location.replace(continued(url));
      return;
    }
  }
}

async function follow() {
  for (;;) {
    try {
      await listen("/page/live", tell);
    } catch (error) {
      console.debug(error);
    }
    lostAt ||= Date.now();
    const contact = byId("contact");
    contact.className = "lost";
    contact.textContent = `This node has not answered for ${duration((Date.now() - lostAt) / 1000)}.`;
    byId("state").dataset.level = "unknown";
    if (Date.now() - lostAt > ELSEWHERE_AFTER_MS && !hasDraft()) await goElsewhere();
    await new Promise((later) => setTimeout(later, AGAIN_MS));
  }
}

const SECTIONS = [...document.querySelectorAll("nav a")];
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, dialog")) return;
  if (event.key === "/") {
    event.preventDefault();
    byId("search").focus();
  } else {
    SECTIONS[[..."1234567890"].indexOf(event.key)]?.click();
  }
});

openFolders();
follow();
