// For each archive, what would be lost with this site, and when a restore was last proven. Problems appear among the findings.

import { duration, element } from "./dom.js";

const SILENT_MS = 10_000; // As in doctor/backups.py.

let withoutBackup;

export function showBackup(backup) {
  const result = document.querySelector("#backup .result");
  withoutBackup ??= [...result.children];
  result.replaceChildren(...(backup ? backup.archives.flatMap(linesOf) : withoutBackup));
}

function linesOf(backup) {
  if (!backup.stored_at) return [element("p", {}, "This archive is not known to have the latest writes."), element("p", { class: "soft" }, backup.archive)];
  const proof = backup.restored_at ? `was last proven ${duration(backup.unproven_ms / 1000)} ago` : "has not been proven yet";
  const behind = element("b", {}, backup.behind_ms < 1000 ? "second" : duration(backup.behind_ms / 1000));
  const loss = backup.problems.length
    ? element("span", { class: "bad" }, "The backup has a problem, so it is unknown which writes a restore would have.")
    : ["If this site were lost now, at most the writes of the last ", behind, " would be missing."];
  const silence = backup.silent_ms > SILENT_MS ? element("span", { class: "warn" }, `raftkv backup run has not reported for ${duration(backup.silent_ms / 1000)}, and might have stopped. `) : null;
  return [
    element("p", {}, silence, loss, ` A restore ${proof}.`),
    element("p", { class: "soft" }, `${backup.archive}, revision ${backup.stored_revision}`),
  ];
}
