// The buttons that make a member fail on purpose.

import { confirmed } from "./confirmation.js";
import { byId, element, now, say } from "./dom.js";
import { post } from "./server.js";

const FAULTS = { crash: "kill", hang: "hang", cut: "cut off" };
const UNREPORTED_MS = 5000; // The reports might not show a fault for this long.
const RESULT_MS = 10_000;

const harmedAt = new Map();
let cluster = null;
let clearing = 0;

export function followFaults(report) {
  cluster = report;
}

export const faultButtons = (name) =>
  Object.entries(FAULTS).flatMap(([fault, word]) => [element("button", { class: "danger", "data-fault": fault, onclick: () => harm(name, fault) }, word), " "]);

function mightStopCluster(name) {
  const voters = cluster.members.filter((member) => member.is_voter && member.is_serving).map((member) => member.name);
  const unreported = voters.filter((other) => other !== name && now() - harmedAt.get(other) < UNREPORTED_MS);
  return voters.includes(name) && cluster.spare <= unreported.length;
}

async function harm(member, fault) {
  const word = FAULTS[fault];
  const risk = element("p", {}, "Without this member, the cluster has no quorum, and refuses requests.");
  if (mightStopCluster(member) && !(await confirmed("No more members may fail. Stop the cluster?", `${word} ${member}`, risk))) return;
  harmedAt.set(member, now());
  tell(`${member}: ${word} …`);
  try {
    tell((await post("/page/drill", { member, fault })).did);
  } catch (error) {
    tell(error.isDenied ? "permission denied: drills need the role root." : error.message, "bad");
  }
  clearing = setTimeout(() => tell(""), RESULT_MS);
}

function tell(text, level = "") {
  clearTimeout(clearing);
  byId("said").className = level;
  say(byId("said"), text);
}
