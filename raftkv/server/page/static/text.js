// Bytes as text: invalid UTF-8 and invisible characters are written as \xNN.

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const UNSEEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\uffff]/gu;
/** Emoji, and the scripts of Persian and India, need joiners. In other scripts, they only make two names look the same. */
const JOINED = String.raw`(?![\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}\p{sc=Han}])[\p{L}\p{M}\p{Extended_Pictographic}\p{Emoji_Modifier}]`;
const JOINER = new RegExp(String.raw`(?<=${JOINED})[\u200c\u200d](?=${JOINED})`, "uy");

export function fromBase64(text) {
  const characters = atob(text ?? "");
  return new Uint8Array(characters.length).map((_, at) => characters.charCodeAt(at));
}

export function toBase64(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  return btoa(text);
}

const escaped = (bytes) => [...bytes].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");

const TEXT_OF_BYTE = Array.from({ length: 256 }, (_, byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : escaped([byte])));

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
  return exactText(bytes) ?? Array.from(bytes, (byte) => TEXT_OF_BYTE[byte]).join("");
}

/** Escape invisible characters, and those that change the direction of text. */
export function visibleText(text) {
  return String(text).replace(UNSEEN, (character, at, all) => (isSpelling(all, at) ? character : escaped(new TextEncoder().encode(character))));
}

function isSpelling(text, at) {
  JOINER.lastIndex = at;
  return JOINER.test(text);
}

/** A name. A backslash that would look like an escape is escaped itself, so that different names look different. */
export function visible(bytes) {
  const plain = atob(toBase64(bytes)).replace(/\\(?=x[0-9a-f]{2})/g, String.raw`\x5c`);
  return visibleText(textOf(fromBase64(btoa(plain))));
}

/** Whether a text has line breaks, and all of them are CRLF. */
export const hasCrlf = (text) => text.includes("\r") && !/\r(?!\n)|(?<!\r)\n/.test(text);

/** A name in a list: a line break would look like two names, and a blank at an end like none. */
export const visibleName = (bytes) => visible(bytes).replace(/[\t\n]|^ | $/g, (blank) => escaped([blank.charCodeAt(0)]));
