// Bytes as text: invalid UTF-8 and invisible characters are written as \xNN.

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const UNSEEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\uffff]/gu;
/** Emoji, and the scripts of Persian and India, need joiners. In other scripts, they only make two names look the same. */
const JOINED = String.raw`(?![\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}\p{sc=Han}])[\p{L}\p{M}\p{Extended_Pictographic}\p{Emoji_Modifier}]`;
const JOINER = new RegExp(String.raw`(?<=${JOINED})[\u200c\u200d](?=${JOINED})`, "uy");

export function fromBase64(text) {
  return Uint8Array.from(atob(text ?? ""), (character) => character.charCodeAt(0));
}

export function toBase64(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  return btoa(text);
}

const escaped = (bytes) => [...bytes].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");

/** Decode UTF-8; null for other bytes. */
export function exactText(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

/** Decode UTF-8, or else escape all bytes that are not printable ASCII. */
export function textOf(bytes) {
  return exactText(bytes) ?? Array.from(bytes, (byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : escaped([byte]))).join("");
}

/** Escape invisible characters, and those that change the direction of text. */
export function visibleText(text) {
  return String(text).replace(UNSEEN, (character, at, all) => (isSpelling(all, at) ? character : escaped(new TextEncoder().encode(character))));
}

function isSpelling(text, at) {
  JOINER.lastIndex = at;
  return JOINER.test(text);
}

export const visible = (bytes) => visibleText(textOf(bytes));

/** Whether a text has line breaks, and all of them are CRLF. */
export const hasCrlf = (text) => text.includes("\r") && !/\r(?!\n)|(?<!\r)\n/.test(text);

/** A name in a list: a line break would look like two names, and a blank at an end like none. */
export const visibleName = (bytes) => visible(bytes).replace(/[\t\n]|^ | $/g, (blank) => escaped([blank.charCodeAt(0)]));

const LINES_MAX = 1000;

/** Lines of both texts: [sign, line], "+" only in the later one, "-" only in the earlier one. */
export function difference(earlier, later) {
  const [a, b] = [earlier.split("\n"), later.split("\n")];
  if (a.length > LINES_MAX || b.length > LINES_MAX) return [...a.map((line) => ["-", line]), ...b.map((line) => ["+", line])];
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
