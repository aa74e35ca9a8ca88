// The login: its token, its dialog, and its place in the header. A page belongs to one user, and is loaded anew for another.

import { confirmed } from "./confirmation.js";
import { byId, element, say } from "./dom.js";

const STORED = "raftkv-login"; // In the storage of this tab, so that a reload keeps the login.
const NOBODY = { user: "", token: "", id: "" };
const ENDED = "The login has ended. Log in again.";
const dialog = byId("login");
const form = dialog.querySelector("form");
const trouble = dialog.querySelector("[role=alert]");

const stored = () => JSON.parse(sessionStorage.getItem(STORED)) ?? NOBODY;
const store = (next) => sessionStorage.setItem(STORED, JSON.stringify(next));
const newLogin = (user, token) => ({ user, token, id: crypto.getRandomValues(new Uint32Array(2)).join() });

const brought = document.body.dataset; // See `continueAt`.
if (brought.token) store(newLogin(brought.user, brought.token));
delete brought.user;
delete brought.token;
if (location.pathname === "/page/continue") history.replaceState(null, "", `/${location.hash}`);

let login = stored();
let isNeeded = false;
let wasAdmitted = false;
let isLeaving = false;
let hasDraft = () => false;

/** The mark of this login in the tab's history. No page can delete earlier entries, whose addresses can name keys. */
export const historyMark = () => login.id;

/** Mark the current entry of the history. If it belongs to another login, it loses its place. */
export function claimHistoryEntry() {
  const isForeign = history.state && history.state !== login.id;
  history.replaceState(login.id, "", isForeign ? location.pathname : undefined);
}

/** The user of the password, or else of the browser's login file; empty without either. */
export const userName = () => login.user || document.body.dataset.login;
export const token = () => login.token;

/** Whether the node refuses this page until the user logs in. */
export const isLoginNeeded = () => isNeeded;

/** Open the page of another member, in this tab or a new one. The token travels in a form, because browsers store addresses. */
export function continueAt(url, fragment, { inNewTab = false } = {}) {
  if (isLeaving) return;
  if (!inNewTab) sessionStorage.removeItem(STORED);
  const isAsSafe = location.protocol === "http:" || url.startsWith("https:");
  if (!(login.token && isAsSafe)) {
    if (inNewTab) open(`${url}/${fragment}`, "_blank", "noopener");
    else location.replace(`${url}/${fragment}`);
    return;
  }
  const fields = ["user", "token"].map((name) => element("input", { type: "hidden", name, value: login[name] }));
  const connection = element("form", { method: "post", action: `${url}/page/continue${fragment}`, target: inNewTab && "_blank", rel: "noopener" }, fields);
  document.body.appendChild(connection).submit();
  connection.remove();
}

/**
 * Note that the node has refused a token. The page drops all that it has shown; with a draft, it only hides the rest.
 * The dialog opens once, so that it stays closed if the user cancels it.
 */
export function refused(sentToken, message) {
  if (sentToken !== login.token || isLeaving) return;
  const isDenied = /permission denied/.test(message);
  const hasEnded = login.token && !isDenied;
  if ((hasEnded || wasAdmitted) && !hasDraft()) {
    if (hasEnded) store({ ...NOBODY, hasEnded: true });
    startOver();
  } else if (!isNeeded) {
    isNeeded = true;
    for (const conflict of document.querySelectorAll(".conflict")) conflict.replaceChildren(); // It shows a stored value beside the draft.
    say(trouble, isDenied ? lackOfRole() : userName() || login.hasEnded ? ENDED : "");
    showUser();
    ask();
  }
}

/** Note that the node has accepted a token, or needs none. */
export function admitted(sentToken) {
  if (sentToken !== login.token) return;
  wasAdmitted = true;
  if (!isNeeded) return;
  isNeeded = false;
  showUser();
  dialog.close();
}

function lackOfRole() {
  const grant = `raftkv role add raftkv-monitor\nraftkv user grant-role ${userName()} raftkv-monitor`;
  return `permission denied: ${userName()} lacks the role raftkv-monitor. Log in as another user, or run:\n\n${grant}`;
}

function ask() {
  form.reset();
  if (!dialog.open) dialog.showModal();
}

function showUser() {
  say(byId("user"), userName());
  byId("log-in").hidden = !isNeeded;
  byId("log-out").hidden = !login.token;
  document.body.classList.toggle("refused", isNeeded && wasAdmitted);
}

/** Hide the page until it is loaded anew. */
function leave() {
  isLeaving = true;
  document.body.classList.add("leaving");
  dialog.close();
  byId("editor")?.remove();
  if (login.id && login.id !== stored().id) history.replaceState(null, "", location.pathname);
}

/** Load the page anew, so that no data and no request of its user remains. */
function startOver() {
  leave();
  location.reload();
}

/** Connect the dialog and the header. `authenticate(name, password)` returns a token, and `revoke(token)` ends it. */
export function offerLogin({ authenticate, revoke, drafts }) {
  hasDraft = drafts.hasDraft;

  /** The tab forgets the token first, because the user might close it during the request. */
  async function changeUser(next) {
    store(next);
    leave();
    while (login.token) {
      const why = await revoke(login.token).then(() => "", ({ message }) => message);
      if (!why) break;
      const risk = "This tab has dropped its token, but another tab or member might still accept it. A new password ends all logins.";
      if (!(await confirmed("The login is not revoked everywhere yet.", "Try again", element("p", {}, why), element("p", {}, risk)))) break;
    }
    startOver();
  }

  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const { name, password } = Object.fromEntries(new FormData(form));
    let next;
    try {
      next = newLogin(name, await authenticate(name, password));
    } catch ({ message }) {
      say(trouble, /invalid user ID or password/.test(message) ? "Wrong user name or password." : message);
      return;
    }
    if (!dialog.open) return; // The user has cancelled.
    if (next.user !== login.user) return drafts.discardThen(() => changeUser(next));
    revoke(login.token).catch(console.debug); // It has usually ended, and this user is still here.
    login = { ...next, id: login.id };
    store(login);
    admitted(next.token);
  });
  dialog.addEventListener("close", () => dialog.open || form.reset());
  byId("cancel-login").addEventListener("click", () => dialog.close());
  byId("log-in").addEventListener("click", ask);
  byId("log-out").addEventListener("click", () => drafts.discardThen(() => changeUser(NOBODY)));
  addEventListener("pageshow", () => stored().id === login.id || startOver()); // Back can revive the page of a former user.
  showUser();
}
