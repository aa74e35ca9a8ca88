// Recognizes and indents JSON. Only white space changes: `JSON.stringify` would round long numbers, and drop repeated names.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s"[\]{},:]+/g;
const DEPTH_MAX = 40; // The indented text grows with the square of the depth.

/** Why a text is not JSON; empty if it is. */
export function jsonError(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return "";
  } catch (error) {
    return error.message;
  }
}

/** Whether a text is a JSON object or list. */
export const isDocument = (text) => /^\s*[[{]/.test(text) && !jsonError(text);

/** An object or a list with one value on each line. Any other text stays as it is. */
export function indented(text) {
  if (!isDocument(text)) return text;
  let result = text.startsWith("\ufeff") ? "\ufeff" : "";
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === "{" || token === "[") {
      depth += 1;
      if (depth > DEPTH_MAX) return text;
      result += token + newLine();
    } else if (token === "}" || token === "]") {
      depth -= 1;
      result += newLine() + token;
    } else if (token === ",") {
      result += token + newLine();
    } else if (token === ":") {
      result += ": ";
    } else {
      result += token.startsWith('"') ? token : token.replace(/\s/g, "");
    }
  }
  return result;
}
