// Elections as `raftkv why` explains them, each with the events that the members recorded.

import { clock, day, element, keep, milliseconds, precise } from "./dom.js";

const SHOWN = 12;

export function showStories({ failovers, absences, exchanges }) {
  const stories = [
    ...failovers.map((one) => ({ ...one, at: one.began_at })),
    ...absences.map((one) => ({ ...one, story: [], events: [] })),
    ...exchanges.map((one) => ({ ...one, story: [], events: [] })),
  ];
  stories.sort((one, other) => other.at - one.at);
  const parent = document.querySelector("#elections .stories");
  for (const word of parent.querySelectorAll(":scope > .soft")) word.remove();
  keep(parent, stories.slice(0, SHOWN), (story) => `${Math.round(story.at)} ${story.summary} ${story.events.length}`, shown);
  if (!stories.length) parent.append(element("p", { class: "soft" }, "No election has been recorded."));
}

function shown(story) {
  const when = element("time", { title: new Date(story.at * 1000).toISOString() }, `${day(story.at)} ${clock(story.at)}`);
  if (!story.story.length) return element("p", {}, when, story.summary);
  const summary = element("summary", {}, when, element("b", {}, story.summary));
  const lines = story.story.map((line) => element("li", {}, element("time", {}, precise(line.at)), element("span", {}, line.text)));
  return element("details", {}, summary, element("ol", {}, lines), evidence(story));
}

/** The recorded events on which an explanation is based. */
function evidence({ events, outage_ms: outage }) {
  const first = events[0]?.at ?? 0;
  const rows = events.map(({ at, node, text, term, kind, own_clock: _clock, run: _run, seq: _seq, ...fields }) => {
    const recorded = element("pre", {}, `${node} ${kind}, term ${term} ${JSON.stringify(fields)}`);
    return element("li", {}, element("time", {}, `+${Math.round((at - first) * 1000)} ms`), element("div", {}, text, recorded));
  });
  const took = outage == null ? "" : `; ${milliseconds(outage)} without a leader`;
  return element("details", { class: "evidence" }, element("summary", {}, `${events.length} recorded events${took}`), element("ol", {}, rows));
}
