// Requests to the node that served this page: the live view, and etcd's API as JSON.

import { admitted, isRelayed, refused, token } from "./login.js";

const UNAUTHENTICATED = 16;
const ANSWER_MS = 30_000;
const LOG_OUT_MS = 8000;
const NO_ANSWER = isRelayed ? "the cluster or raftkv page does not answer." : "this node does not answer. Try again when it is back, or continue at another member.";

/** The full URL of a path. `fetch` refuses a relative one if the page's address has a user and a password. */
function onThisNode(path) {
  return location.origin + path;
}

/** By this header, the node recognizes its own page behind a proxy that changes `Host`. */
const OWN = { "Raftkv-Page": "1" };

function headers(more = {}) {
  return token() ? { ...OWN, ...more, Authorization: token() } : { ...OWN, ...more };
}

/** The next step after each error. */
const ADVICE = [
  [/permission denied/, "An administrator can grant this with raftkv role grant-permission."],
  [/has been compacted/, "Choose a later revision, or restore from a backup with raftkv revert --from."],
  [/future revision/, "Choose an earlier revision, or leave the field empty."],
  [/space exceeded/, "Delete keys or compact the history; raftkv doctor shows how."],
  [/too large|larger than max/, "Shorten the value; the nodes' --max-request-bytes is the limit."],
  [/no leader|timed out|too many requests/, "See the findings at the top of the page, and try again."],
];

function advised(message) {
  const text = message.trim().replace(/^etcdserver: (mvcc: )?/, "");
  const advice = ADVICE.find(([pattern]) => pattern.test(text));
  return advice ? `${text}. ${advice[1]}` : text;
}

/** Thrown with the server's error message and the next step. If `isLasting`, the request had no effect, and would be refused again. */
export class Refused extends Error {
  constructor(message, status = 500) {
    super(advised(message));
    this.isDenied = status === 403;
    this.needsLogin = status === 401;
    this.isCrowded = status === 429;
    this.isLasting = status < 500 && status !== 408 && status !== 499;
  }
}

async function send(path, request, sentHeaders, options = {}) {
  try {
    return await fetch(onThisNode(path), { method: "POST", headers: sentHeaders, body: JSON.stringify(request), signal: AbortSignal.timeout(ANSWER_MS), ...options });
  } catch (cause) {
    throw new Error(NO_ANSWER, { cause });
  }
}

async function contentOf(answer) {
  const isText = answer.headers.get("Content-Type")?.startsWith("text/plain");
  const found = await (isText ? answer.text().then((message) => ({ message })) : answer.json()).catch((cause) => {
    if (answer.ok) throw new Error(NO_ANSWER, { cause }); // It was cut off, and must not count as an empty result.
    return {};
  });
  return { found, message: found.message ?? found.error ?? answer.statusText };
}

/** POST a JSON request, and return the JSON response. A refused request is never repeated, not even after a login. */
export async function post(path, request) {
  const sentToken = token();
  const answer = await send(path, request, headers({ "Content-Type": "application/json" }));
  const { found, message } = await contentOf(answer);
  if (answer.ok) return found;
  if (/permission denied/.test(message)) throw new Refused(message, 403);
  const needsLogin = answer.status === 401 || found.code === UNAUTHENTICATED || /user name is empty|invalid auth token|revision of auth store/.test(message);
  if (!needsLogin) throw new Refused(message, answer.status);
  refused(sentToken, message);
  throw new Refused("not logged in. Log in, and try again.", 401);
}

/** Return a new token. */
export async function authenticate(name, password) {
  const answer = await send("/v3/auth/authenticate", { name, password }, { ...OWN, "Grpc-Metadata-Raftkv-Revocable": "1" });
  const { found, message } = await contentOf(answer);
  if (!found.token) throw new Refused(message, answer.status);
  return found.token;
}

/** End a token at all members. The request outlives the page. */
export async function revoke(ended) {
  const answer = await send("/page/log-out", {}, { ...OWN, Authorization: ended }, { keepalive: true, signal: AbortSignal.timeout(LOG_OUT_MS) });
  if (!answer.ok) throw new Refused((await contentOf(answer)).message, answer.status);
}

/** Controls a stream that ends with the page. Pages that the browser keeps for Back would use up its six connections. */
function streamControl() {
  const control = new AbortController();
  addEventListener("pagehide", () => control.abort(), { signal: control.signal });
  return control;
}

/** Yield the responses of a streaming call until the caller stops reading. It fails if that takes too long. */
export async function* answers(path, ...requests) {
  const enough = streamControl();
  const timer = setTimeout(() => enough.abort(new Error("this node does not answer.")), ANSWER_MS);
  try {
    const body = requests.map((request) => JSON.stringify(request)).join("\n");
    const answer = await fetch(onThisNode(path), { method: "POST", headers: headers(), body, signal: enough.signal });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      const lines = (text + value).split("\n");
      text = lines.pop();
      for (const line of lines) yield JSON.parse(line);
    }
  } finally {
    clearTimeout(timer);
    enough.abort();
  }
}

const RECONNECT_MS = 8000; // A connection can die without notice.

/** Server-sent events, until the connection ends or falls silent, or the tab is hidden. Calls `tell(name, data)` with each. */
export async function listen(path, tell) {
  const silence = streamControl();
  document.addEventListener("visibilitychange", () => document.hidden && silence.abort(), { signal: silence.signal });
  let timer = setTimeout(() => silence.abort(), RECONNECT_MS);
  try {
    const sentToken = token();
    const answer = await fetch(onThisNode(path), { headers: headers(), signal: silence.signal });
    if (!answer.ok) {
      const message = await answer.text();
      if (answer.status === 401) refused(sentToken, message);
      throw new Refused(message, answer.status);
    }
    admitted(sentToken);
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), RECONNECT_MS);
      text += value;
      const events = text.split("\n\n");
      text = events.pop();
      for (const event of events) {
        const [, name, data] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
        if (name) tell(name, JSON.parse(data));
      }
    }
  } finally {
    clearTimeout(timer);
    silence.abort();
  }
}
