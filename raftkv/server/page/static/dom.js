// Elements, and text in them. Nothing here parses markup: whatever users stored stays text.

export const byId = (id) => document.getElementById(id);

/** An element with attributes, listeners (`onclick`) and children; strings become text. */
export function element(tag, attributes = {}, ...children) {
  return filled(document.createElement(tag), attributes, children);
}

/** The same for SVG. */
export function drawn(tag, attributes = {}, ...children) {
  return filled(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

function filled(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) made.addEventListener(name.slice(2), value);
    else if (value === true) made.setAttribute(name, "");
    else if (value !== false && value != null) made.setAttribute(name, value);
  }
  made.append(...children.flat(Infinity).filter((child) => child != null));
  return made;
}

/** Set a text only if it differs, so that a selection in it stays. */
export function say(node, text) {
  if (node.textContent !== String(text)) node.textContent = text;
}

/** Keep one child for each item, in order. Existing children are reused, so they keep the focus. */
export function keep(parent, items, keyOf, make, update = () => {}) {
  const keys = items.map((item) => String(keyOf(item)));
  const wanted = new Set(keys);
  for (const child of [...parent.children]) if (!wanted.has(child.dataset.key)) child.remove();
  const there = new Map([...parent.children].map((child) => [child.dataset.key, child]));
  items.forEach((item, at) => {
    const child = there.get(keys[at]) ?? make(item);
    child.dataset.key = keys[at];
    if (parent.children[at] !== child) parent.insertBefore(child, parent.children[at] ?? null);
    update(child, item);
  });
}

const STILL_BELOW = 50; // More rows than a window shows. Without a limit, a resting pointer would collect removed rows for ever.

const itemOfRow = new WeakMap();

/**
 * As `keep`, for rows with buttons. While the pointer is over them, none near it moves: new ones go last, and removed ones are struck out.
 * `isBeyond(item)` tells whether a missing item might only lie after the end of a list that is cut.
 */
export function keepStill(parent, items, keyOf, make, update = () => {}, isBeyond = () => false) {
  const revive = (child, item) => {
    itemOfRow.set(child, item);
    setGone(child, false);
    update(child, item);
  };
  const strike = (child) => isBeyond(itemOfRow.get(child)) || setGone(child, true);
  parent.onmouseleave = null;
  if (!parent.matches(":hover")) return keep(parent, items, keyOf, make, revive);
  const current = new Map(items.map((item) => [String(keyOf(item)), item]));
  const rows = [...parent.children];
  const lastStill = rows.findIndex((row) => row.matches(":hover")) + STILL_BELOW;
  const still = rows.filter((row, at) => at <= lastStill || current.has(row.dataset.key));
  const keys = new Set([...still.map((row) => row.dataset.key), ...current.keys()]);
  keep(parent, [...keys], String, (key) => make(current.get(key)), (child, key) => (current.has(key) ? revive(child, current.get(key)) : strike(child)));
  parent.onmouseleave = () => parent.children.length && keep(parent, items, keyOf, make, revive);
}

function setGone(row, isGone) {
  if (!isGone && !row.classList.contains("gone")) return;
  row.classList.toggle("gone", isGone);
  for (const button of row.querySelectorAll("button")) button.disabled = isGone;
}

export const count = (number) => Math.round(number).toLocaleString("en");
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

export function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let at = 0;
  while (number >= 1024 && at < units.length - 1) {
    number /= 1024;
    at += 1;
  }
  return `${number < 10 && at ? number.toFixed(1) : Math.round(number)} ${units[at]}`;
}

export function milliseconds(ms) {
  if (ms == null) return "–";
  if (ms >= 1000) return `${(ms / 1000).toFixed(ms < 10000 ? 2 : 1)} s`;
  return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;
}

const UNITS = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]];

/** A duration in its two largest units, such as "1 hour 59 minutes". */
export function duration(seconds) {
  const at = UNITS.findIndex(([size]) => seconds >= size);
  if (at < 0) return "a moment";
  const [[size, name], [smallerSize, smallerName] = []] = UNITS.slice(at);
  const rest = smallerSize && Math.floor((seconds % size) / smallerSize);
  return [counted(Math.floor(seconds / size), name), rest && counted(rest, smallerName)].filter(Boolean).join(" ");
}

/** Milliseconds on a clock that nobody can set. */
export const now = () => performance.timeOrigin + performance.now();

export const clock = (at) => new Date(at * 1000).toLocaleTimeString("en-GB");
export const precise = (at) => `${clock(at)}.${String(Math.floor((at % 1) * 1000)).padStart(3, "0")}`;
export const day = (at) => new Date(at * 1000).toLocaleDateString("en-CA");
/** A time in ISO 8601, as the local day and time with the browser's zone. */
export function time(text) {
  if (!text) return "–";
  const at = new Date(text);
  return `${day(at / 1000)} ${at.toLocaleTimeString("en-GB", { timeStyle: "long" })}`;
}
