// Starts the page: connects its sections to the node's reports, to the address, and to the keyboard.

import { followAddress, go } from "./address.js";
import "./application.js";
import { showBackup } from "./backup.js";
import { Charts } from "./charts.js";
import { follow, otherMember } from "./connection.js";
import { byId, say } from "./dom.js";
import { showDrill } from "./drill.js";
import { discardThen, hasDraft } from "./editor.js";
import { showFailedRights } from "./failed.js";
import { followFaults } from "./faults.js";
import { showFolder } from "./folders.js";
import { mayMove, showKey, showKeyRights } from "./keys.js";
import "./leases.js";
import { offerLogin } from "./login.js";
import { showMembers, showState, showUnknown } from "./members.js";
import { scrollToSection } from "./position.js";
import { followRights } from "./rights.js";
import { authenticate, revoke } from "./server.js";
import { showStories } from "./stories.js";

const charts = new Charts(document.querySelector("#load .charts"));

function showCluster(cluster) {
  say(byId("version"), `raftkv ${cluster.version}, cluster ${cluster.cluster_id}`);
  showState(cluster);
  showMembers(cluster);
  followFaults(cluster);
  charts.add(cluster);
  showDrill(cluster.drill);
  showBackup(cluster.backup);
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
    scrollToSection(section);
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

offerLogin({ authenticate, revoke, otherMember, drafts: { discardThen, hasDraft } });
followRights(() => {
  showKeyRights();
  showFailedRights();
});
followAddress({
  mayMove,
  show(place, earlier) {
    showFolder(place, earlier);
    showKey(place, earlier);
  },
});
follow({ cluster: showCluster, stories: showStories, unknown: showUnknown });
