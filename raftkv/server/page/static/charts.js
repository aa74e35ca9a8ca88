// Charts of rates and latencies in the last two minutes, computed from the members' counters.

import { colourOf } from "./members.js";
import { count, drawn, element, milliseconds, say } from "./dom.js";

const SPAN_S = 120;
const WIDTH = 320;
const HEIGHT = 90;
const LEFT = 2;

export class Charts {
  constructor(parent) {
    this.last = null;
    this.turns = [];
    this.charts = {
      writes: new Chart(parent, "writes per second", count),
      reads: new Chart(parent, "reads per second", count),
      read: new Chart(parent, "linearizable read latency", milliseconds),
      log: new Chart(parent, "log write latency", milliseconds),
    };
  }

  /** Add the increase of the members' counters since the last event. */
  add(cluster) {
    const before = this.last;
    this.last = cluster;
    const at = cluster.clock;
    if (before && before.leader !== cluster.leader) this.turns.push(at);
    const grown = (member, name) => {
      const earlier = before?.members.find((one) => one.id === member.id && one.started_at === member.started_at);
      return earlier && !member.trouble ? member[name] - earlier[name] : null;
    };
    const seconds = before ? at - before.clock : 0;
    if (seconds > 0) {
      const writes = cluster.members.map((member) => grown(member, "puts") + grown(member, "deletes")); // Every member applies all writes.
      const reads = cluster.members.map((member) => grown(member, "reads"));
      this.charts.writes.add(at, "", Math.max(0, ...writes) / seconds);
      this.charts.reads.add(at, "", reads.reduce((sum, one) => sum + one, 0) / seconds);
      for (const member of cluster.members) {
        const syncs = grown(member, "log_syncs");
        this.charts.log.add(at, member.name, syncs ? grown(member, "log_sync_ms") / syncs : null);
      }
    }
    this.charts.read.add(at, "", cluster.read_ms);
    for (const chart of Object.values(this.charts)) chart.draw(at, this.turns);
  }
}

class Chart {
  constructor(parent, title, format) {
    this.format = format;
    this.series = new Map();
    this.now = element("output");
    this.picture = drawn("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": title });
    this.picture.addEventListener("pointermove", (event) => this.point(event));
    this.picture.addEventListener("pointerleave", () => this.point(null));
    parent.append(element("figure", {}, element("figcaption", {}, element("span", {}, title), this.now), this.picture));
  }

  add(at, name, value) {
    if (!this.series.has(name)) this.series.set(name, []);
    this.series.get(name).push([at, value]);
  }

  x(at) {
    return LEFT + (WIDTH - LEFT) * (1 - (this.end - at) / SPAN_S);
  }

  draw(end, turns) {
    this.end = end;
    for (const [name, points] of this.series) this.series.set(name, points.filter(([at]) => at > end - SPAN_S));
    const values = [...this.series.values()].flat().map(([, value]) => value ?? 0);
    const top = scale(Math.max(1, ...values));
    const y = (value) => HEIGHT - 4 - (HEIGHT - 18) * (value / top);
    const parts = [
      drawn("line", { class: "grid", x1: 0, x2: WIDTH, y1: y(0), y2: y(0) }),
      drawn("line", { class: "grid", x1: 0, x2: WIDTH, y1: y(top), y2: y(top) }),
      drawn("text", { x: 0, y: y(top) - 3 }, this.format(top)),
    ];
    for (const at of turns.filter((one) => one > end - SPAN_S)) {
      parts.push(drawn("line", { class: "turn", x1: this.x(at), x2: this.x(at), y1: 0, y2: HEIGHT }, drawn("title", {}, "another leader")));
    }
    for (const [name, points] of this.series) {
      const line = drawn("path", { class: "line", d: path(points, (at) => this.x(at), y) }, name ? drawn("title", {}, name) : null);
      line.style.stroke = name ? colourOf(name) : "var(--good)";
      parts.push(line);
    }
    this.picture.replaceChildren(...parts);
    if (!this.isPointed) say(this.now, this.told(end));
  }

  /** The values at a moment, or the last ones. */
  told(at) {
    const found = [...this.series].map(([name, points]) => [name, points.findLast(([then]) => then <= at)?.[1]]);
    const known = found.filter(([, value]) => value != null);
    if (!known.length) return "–";
    if (known.length === 1) return this.format(known[0][1]);
    const [name, value] = known.reduce((one, other) => (other[1] > one[1] ? other : one));
    return `${name} ${this.format(value)}`;
  }

  point(event) {
    this.isPointed = event !== null;
    const box = this.picture.getBoundingClientRect();
    const at = event ? this.end - SPAN_S * (1 - (event.clientX - box.left) / box.width) : this.end;
    say(this.now, this.told(at) + (event ? ` · ${Math.round(this.end - at)} s ago` : ""));
  }
}

/** A round number that is not below this one. */
function scale(highest) {
  const power = 10 ** Math.floor(Math.log10(highest));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= highest);
}

/** A line with gaps where values are missing. */
function path(points, x, y) {
  let isOpen = false;
  return points
    .map(([at, value]) => {
      if (value == null) {
        isOpen = false;
        return "";
      }
      const step = `${isOpen ? "L" : "M"}${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
      isOpen = true;
      return step;
    })
    .join("");
}
