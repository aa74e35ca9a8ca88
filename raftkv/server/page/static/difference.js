// The differences between the lines of two texts. The node aligns the lines: see alignment.py.

import { counted, element } from "./dom.js";
import { post } from "./server.js";

const LINES_MAX = 60_000;
const CONTEXT = 10;

/** Elements for runs of lines: "-" only in the earlier text, "+" only in the later one, and "…" for a note. */
export async function difference(earlier, later) {
  const [a, b] = [earlier.split("\n"), later.split("\n")];
  const shorter = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shorter && a[head] === b[head]) head += 1;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  const [oldLines, newLines] = [a, b].map((lines) => lines.slice(head, lines.length - tail));
  const { matches, doubt } = await aligned(oldLines, newLines);
  const runs = [doubt && note(`some unchanged lines may be marked, too: ${doubt}`), unchanged(a.slice(0, head))];
  let [i, j] = [0, 0];
  for (const [oldStart, newStart, size] of matches) {
    runs.push(run("-", "removed", oldLines.slice(i, oldStart)), run("+", "added", newLines.slice(j, newStart)));
    [i, j] = [oldStart + size, newStart + size];
    runs.push(unchanged(oldLines.slice(oldStart, i)));
  }
  return [...runs, unchanged(a.slice(a.length - tail))].flat().filter(Boolean);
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

const run = (sign, kind, lines) => lines.length > 0 && element("span", { class: kind }, lines.map((line) => `${sign} ${line}\n`).join(""));
const note = (text) => run("…", "soft", [text]);

/** A note replaces the middle of a long run. */
function unchanged(lines) {
  if (lines.length <= 3 * CONTEXT) return run(" ", "", lines);
  return [run(" ", "", lines.slice(0, CONTEXT)), note(counted(lines.length - 2 * CONTEXT, "unchanged line")), run(" ", "", lines.slice(-CONTEXT))];
}
