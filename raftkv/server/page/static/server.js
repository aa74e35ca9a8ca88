// Requests to the node that served this page: the live view, and etcd's API as JSON. Logs in where the node requires it.

import { byId } from "./dom.js";

const UNAUTHENTICATED = 16;
const [, place, brought] = /^#?(.*)&login=(.*)$/.exec(location.hash) ?? [];
let token = brought ?? ""; // A token needs no escaping in a URL.
if (brought) location.replace(`#${place}`);

/** The URL of this page at another member. The token is in the fragment, which is not sent to servers. */
export function continued(url) {
  const isAsSafe = location.protocol === "http:" || url.startsWith("https:");
  return token && isAsSafe ? `${url}/${location.hash || "#"}&login=${token}` : `${url}/${location.hash}`;
}

/** The full URL of a path. `fetch` refuses a relative one if the page's address has a user and a password. */
function onThisNode(path) {
  return location.origin + path;
}

function headers(more = {}) {
  return token ? { ...more, Authorization: token } : more;
}

/** Thrown with the server's error message. If `isLasting`, the request had no effect, and would be refused again. */
export class Refused extends Error {
  constructor(message, status = 500) {
    super(message);
    this.isLasting = status < 500 && status !== 408 && status !== 499;
  }
}

/** POST a JSON request, and return the JSON response. */
export async function post(path, request) {
  for (;;) {
    const answer = await fetch(onThisNode(path), {
      method: "POST",
      headers: headers({ "Content-Type": "application/json" }),
      body: JSON.stringify(request),
    });
    const isText = answer.headers.get("Content-Type")?.startsWith("text/plain");
    const found = isText ? { message: await answer.text() } : await answer.json().catch(() => ({}));
    if (answer.ok) return found;
    if (!needsLogin(answer, found)) throw new Refused(found.message ?? found.error ?? answer.statusText, answer.status);
    await logIn(found.message);
  }
}

function needsLogin(answer, found) {
  return answer.status === 401 || found.code === UNAUTHENTICATED || /user name is empty|invalid auth token/.test(found.message ?? "");
}

let asking = null;

/** Ask for a name and a password until the server accepts them. Concurrent callers share one dialog. */
function logIn(why = "") {
  asking ??= new Promise((done) => {
    const dialog = byId("login");
    const form = dialog.querySelector("form");
    const trouble = dialog.querySelector("[role=alert]");
    trouble.textContent = token ? why : ""; // Show no error before the first login.
    form.onsubmit = async (event) => {
      event.preventDefault();
      const { name, password } = Object.fromEntries(new FormData(form));
      const answer = await fetch(onThisNode("/v3/auth/authenticate"), {
        method: "POST",
        body: JSON.stringify({ name, password }),
      });
      const found = await answer.json().catch(() => ({}));
      if (!found.token) {
        trouble.textContent = found.message ?? "Login failed.";
        return;
      }
      token = found.token;
      form.reset();
      trouble.textContent = "";
      dialog.close();
      asking = null;
      done();
    };
    dialog.oncancel = (event) => event.preventDefault();
    dialog.showModal();
  });
  return asking;
}

/** Yield the responses of a streaming call until the caller stops reading. */
export async function* answers(path, ...requests) {
  const enough = new AbortController();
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
    enough.abort();
  }
}

const SILENCE_MS = 4000;

/** Server-sent events, until the connection ends or falls silent. Calls `tell(name, data)` with each. */
export async function listen(path, tell) {
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENCE_MS);
  try {
    const answer = await fetch(onThisNode(path), { headers: headers(), signal: silence.signal });
    if (answer.status === 401) return await logIn(await answer.text());
    if (!answer.ok) throw new Refused(await answer.text());
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), SILENCE_MS);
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
