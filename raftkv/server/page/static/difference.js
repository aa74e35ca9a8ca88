// The differences between the lines of two texts.

import { counted } from "./dom.js";

const PAIRS_MAX = 16_000_000; // The comparison needs two bytes for each pair of lines.
const CONTEXT = 10;

/** Lines as [sign, line]: "+" only in the later text, "-" only in the earlier one, " " in both, and "…" for a note. */
export function difference(earlier, later) {
  const [a, b] = [earlier.split("\n"), later.split("\n")];
  const shorter = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shorter && a[head] === b[head]) head += 1;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  const middle = aligned(a.slice(head, a.length - tail), b.slice(head, b.length - tail));
  return folded([...signed(" ", a.slice(0, head)), ...middle, ...signed(" ", a.slice(a.length - tail))]);
}

const signed = (sign, lines) => lines.map((line) => [sign, line]);

/** Replace the middle of each long run of unchanged lines by a note. */
function folded(lines) {
  const runs = [];
  for (const line of lines) {
    if (line[0] === runs.at(-1)?.[0][0]) runs.at(-1).push(line);
    else runs.push([line]);
  }
  return runs.flatMap((run) => {
    if (run[0][0] !== " " || run.length <= 3 * CONTEXT) return run;
    return [...run.slice(0, CONTEXT), ["…", counted(run.length - 2 * CONTEXT, "unchanged line")], ...run.slice(-CONTEXT)];
  });
}

/** Align lines by their longest common subsequence. */
function aligned(a, b) {
  if (a.length * b.length > PAIRS_MAX) return [["…", "too many lines to compare; both texts follow whole"], ...signed("-", a), ...signed("+", b)];
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const found = [];
  let [i, j] = [0, 0];
  while (i < a.length || j < b.length) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      found.push([" ", a[i]]);
      i += 1;
      j += 1;
    } else if (j >= b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1])) {
      found.push(["-", a[i]]);
      i += 1;
    } else {
      found.push(["+", b[j]]);
      j += 1;
    }
  }
  return found;
}
