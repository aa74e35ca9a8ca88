// For each archive, what would be lost with this site, and when a restore was last proven. Problems appear among the findings.

import { duration, element } from "./dom.js";

let withoutBackup;

export function showBackup(backup) {
  const result = document.querySelector("#backup .result");
  withoutBackup ??= [...result.children];
  result.replaceChildren(...(backup ? backup.archives.flatMap(linesOf) : withoutBackup));
}

function linesOf(backup) {
  if (!backup.stored_at) return [element("p", {}, "This archive is not known to have the latest writes."), element("p", { class: "soft" }, backup.archive)];
  const proof = backup.restored_at ? `was last proven ${duration(backup.unproven_ms / 1000)} ago` : "has not been proven yet";
  return [
    element("p", {}, "If this site were lost now, at most the writes of the last ", element("b", {}, backup.behind_ms < 1000 ? "second" : duration(backup.behind_ms / 1000)), ` would be missing. A restore ${proof}.`),
    element("p", { class: "soft" }, `${backup.archive}, revision ${backup.stored_revision}`),
  ];
}
