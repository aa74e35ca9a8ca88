// The differences between the lines of two texts. The node aligns the lines: see alignment.py.

import { count, counted, element } from "./dom.js";
import { post } from "./server.js";
import { textOf } from "./text.js";

const LINES_MAX = 60_000;
const CONTEXT = 10;
const RUN_CHARACTERS_MAX = 100_000; // A browser needs seconds to lay out megabytes.
const LINE_CONTEXT = 200;
export const BINARY_BYTES_MAX = 10_000;

/** Elements for runs of lines: "-" only in the earlier text, "+" only in the later one, and "…" for a note. */
export async function difference(earlier, later) {
  const [a, b] = [earlier.split("\n"), later.split("\n")];
  const [head, tail] = equalEnds(a, b);
  const [oldLines, newLines] = [a, b].map((lines) => lines.slice(head, lines.length - tail));
  const { matches, doubt } = await aligned(oldLines, newLines);
  const runs = [doubt && note(`some unchanged lines may be marked, too: ${doubt}`), unchanged(a.slice(0, head))];
  let [i, j] = [0, 0];
  for (const [oldStart, newStart, size] of matches) {
    runs.push(changed(oldLines.slice(i, oldStart), newLines.slice(j, newStart)));
    [i, j] = [oldStart + size, newStart + size];
    runs.push(unchanged(oldLines.slice(oldStart, i)));
  }
  return [...runs, unchanged(a.slice(a.length - tail))].flat().filter(Boolean);
}

/** Elements for two large binary values: their sizes, and the bytes where they begin to differ. */
export function binaryDifference(a, b) {
  const [head] = equalEnds(a, b);
  if (head === a.length && head === b.length) return [note("the values are equal")];
  const [removed, added] = [a, b].map((bytes) => [textOf(bytes.subarray(head, head + LINE_CONTEXT))]);
  const sizes = `values of ${count(a.length)} and ${count(b.length)} bytes; only their first difference is shown, after ${counted(head, "byte")}`;
  return [note(sizes), run("-", "removed", removed), run("+", "added", added)];
}

/** How many items two sequences share at their beginning, and how many at their end. */
function equalEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shorter && a[head] === b[head]) head += 1;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  return [head, tail];
}

/** Of one long line that has changed, only the part around the change is shown. */
function changed(removed, added) {
  const isOneLongLine = removed.length === 1 && added.length === 1 && removed[0].length > 10 * LINE_CONTEXT;
  const [head, tail] = isOneLongLine ? equalEnds(removed[0], added[0]).map((size) => Math.max(0, size - LINE_CONTEXT)) : [0, 0];
  const cut = (line) => `${head ? "…" : ""}${line.slice(head, line.length - tail)}${tail ? "…" : ""}`;
  return [run("-", "removed", removed.map(cut)), run("+", "added", added.map(cut))];
}

/** The runs of equal lines as [start in a, start in b, count], and the reason if some might be missing. */
async function aligned(a, b) {
  const none = [[a.length, b.length, 0]];
  if (!a.length || !b.length || a.length + b.length === 2) return { matches: none };
  if (a.length + b.length > LINES_MAX) return { matches: none, doubt: "the values are too long" };
  const numbers = new Map([...new Set([...a, ...b])].map((line, at) => [line, at]));
  try {
    const { matches, is_rough: isRough } = await post("/page/align", [a, b].map((lines) => lines.map((line) => numbers.get(line))));
    return { matches, doubt: isRough && "the values are too long" };
  } catch (error) {
    return { matches: none, doubt: error.message };
  }
}

function run(sign, kind, lines) {
  const text = lines.map((line) => `${sign} ${line}\n`).join("");
  const rest = text.length > RUN_CHARACTERS_MAX ? `\n… and ${count(text.length - RUN_CHARACTERS_MAX)} more characters\n` : "";
  return lines.length > 0 && element("span", { class: kind }, text.slice(0, RUN_CHARACTERS_MAX), rest);
}

export const note = (text) => run("…", "soft", [text]);

/** A note replaces the middle of a long run. */
function unchanged(lines) {
  if (lines.length <= 3 * CONTEXT) return run(" ", "", lines);
  return [run(" ", "", lines.slice(0, CONTEXT)), note(counted(lines.length - 2 * CONTEXT, "unchanged line")), run(" ", "", lines.slice(-CONTEXT))];
}
