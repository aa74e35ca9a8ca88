// The time, result and chart of the last drill of each kind. The chart uses only numbers, because any client can write its key.

import { clock, day, drawn, duration, element, milliseconds, say } from "./dom.js";
import { toBase64, fromBase64, textOf } from "./text.js";
import { post } from "./server.js";

const KEY = "raftkv-drill-last";
const WIDTH = 1000;
const HEIGHT = 170;
const TOP = 42; // Room for three rows of labels, so that close ones do not overlap.
const [READS, WRITES] = ["var(--6)", "var(--2)"];
let shownAt = "";

export function showDrill(outer) {
  if (!outer) return;
  const drills = [outer, outer.other].filter(Boolean);
  const parent = document.querySelector("#drill .result");
  const at = drills.map((drill) => drill.at).join();
  if (at !== shownAt) {
    shownAt = at;
    const results = drills.map(resultOf);
    parent.replaceChildren(...results);
    addPictures(drills, results);
  }
  parent.querySelectorAll(".age").forEach((age, n) => say(age, duration(Math.max(0, Date.now() / 1000 - drills[n].at))));
}

function resultOf(drill) {
  const verdict = element("b", { class: drill.passed ? "good" : "bad" }, drill.passed ? "passed" : "failed");
  const outage = drill.outage_ms ? `at most ${milliseconds(drill.outage_ms)} without a write or a read` : "the outage was not measured";
  const details = ` ago, on ${day(drill.at)} at ${clock(drill.at)}; ${outage}`;
  return element(
    "div",
    {},
    element("p", {}, drill.hits_zones ? "Zones: " : "Leader: ", verdict, " ", element("span", { class: "age" }), details),
    element("p", { class: "soft" }, drill.summary),
  );
}

async function addPictures(drills, results) {
  let stored;
  try {
    const found = await post("/v3/kv/range", { key: toBase64(new TextEncoder().encode(KEY)) });
    stored = JSON.parse(textOf(fromBase64(found.kvs[0].value)));
  } catch {
    return; // The key is gone, invalid, or not readable for this user.
  }
  drills.forEach((drill, n) => {
    const picture = pictureOf([stored, stored?.other].find((one) => one?.at === drill.at)?.picture);
    if (picture) results[n].append(picture);
  });
}

function legend(word, colour) {
  const found = element("b", {}, `━ ${word}`);
  found.style.color = colour;
  return found;
}

function pictureOf(picture) {
  const bins = (Array.isArray(picture?.bins) ? picture.bins : []).map((bin) => [0, 1, 2].map((at) => Number(bin?.[at]) || 0)).slice(0, 2000);
  if (bins.length < 2) return null;
  const [start, end] = [bins[0][0], bins.at(-1)[0]];
  const highest = Math.max(1, ...bins.flatMap(([, reads, writes]) => [reads, writes]));
  const x = (at) => Math.min(WIDTH, Math.max(0, (WIDTH * (at - start)) / (end - start || 1)));
  const y = (value) => HEIGHT - 16 - ((HEIGHT - TOP - 20) * value) / highest;
  const line = (at, colour) => {
    const drawnLine = drawn("path", { class: "line", d: bins.map((bin, n) => `${n ? "L" : "M"}${x(bin[0]).toFixed(1)} ${y(bin[at]).toFixed(1)}`).join("") });
    drawnLine.style.stroke = colour;
    return drawnLine;
  };
  const marks = (Array.isArray(picture.marks) ? picture.marks : []).slice(0, 20).map((mark, row) => {
    const at = x(Number(mark?.[0]) || 0);
    return [
      drawn("line", { class: "turn", x1: at, x2: at, y1: 12 * (row % 3) + 2, y2: HEIGHT - 14 }),
      drawn("text", { x: at + 4, y: 12 * (row % 3) + 11 }, String(mark?.[1] ?? "").slice(0, 60)),
    ];
  });
  return element(
    "figure",
    { class: "wide" },
    drawn("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": "Successful reads and writes during the drill" }, line(1, READS), line(2, WRITES), marks.flat(),
      drawn("text", { x: 0, y: HEIGHT - 2 }, `${Math.round(start)} s`), drawn("text", { x: WIDTH, y: HEIGHT - 2, "text-anchor": "end" }, `${Math.round(end)} s after the fault`)),
    element("figcaption", {}, element("span", {}, "Successful ", legend("reads", READS), " and ", legend("writes", WRITES))),
  );
}
