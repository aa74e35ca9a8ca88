// The login: its token, its dialog, and its place in the header. A page belongs to one user, and is loaded anew for another.
//
// A page of `raftkv page` is *relayed*. Its token is the command's own, which all tabs share, and it has no dialog.

import { confirmed } from "./confirmation.js";
import { byId, element, say } from "./dom.js";

export const isRelayed = Boolean(document.body.dataset.relayed);

const storage = isRelayed ? localStorage : sessionStorage; // Either belongs to one port, and outlives a reload.
const STORED = "raftkv-login";
const LEFT_AT = "raftkv-left-at";
const CLOCKS_MS = 500; // Browsers blur their clocks.
const SLOW_MS = 1000;
const NOBODY = { user: "", token: "", id: "" };
const ENDED = "The login has ended. Log in again.";
const dialog = byId("login");
const form = dialog.querySelector("form");
const trouble = dialog.querySelector("[role=alert]");

const stored = () => JSON.parse(storage.getItem(STORED)) ?? NOBODY;
const store = (next) => storage.setItem(STORED, JSON.stringify(next));
const newLogin = (user, token) => ({ user, token, id: crypto.getRandomValues(new Uint32Array(2)).join() });

// A password's login ends when its tab leaves the page. Otherwise, it would lie behind the Back button of a page that shows none.
// A reload keeps it: there, the old page ends only after the new one has begun to load.
if (!isRelayed) {
  const isReturn = performance.getEntriesByType("navigation")[0]?.type === "back_forward" && !document.wasDiscarded;
  const wasAway = Number(storage.getItem(LEFT_AT) ?? Infinity) < Date.now() - performance.now() - CLOCKS_MS;
  if (isReturn || wasAway) storage.removeItem(STORED);
  storage.removeItem(LEFT_AT);
  addEventListener("pagehide", () => storage.setItem(LEFT_AT, Date.now()));
  addEventListener("pageshow", ({ persisted }) => persisted && storage.removeItem(STORED));
}

const brought = document.body.dataset; // See `continueAt`.
if (brought.token && brought.token !== stored().token) store(newLogin(brought.user ?? "", brought.token));
const endedToken = brought.ended;
delete brought.ended;
delete brought.user;
delete brought.token;
if (location.pathname.startsWith("/page/")) history.replaceState(null, "", `/${location.hash}`);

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

/** The user of the password, or else of the browser's login file or of the command; empty without any. */
export const userName = () => login.user || (document.body.dataset.login ?? "");
export const token = () => login.token;

/** Whether the node refuses this page until the user logs in. */
export const isLoginNeeded = () => isNeeded;

/** Why a relayed page is refused; empty if it is not. */
export const relayRefusal = () => (isRelayed && isNeeded ? trouble.textContent : "");

export function setRelayedUser(name) {
  document.body.dataset.login = name;
  showUser();
}

const isAsSafe = (url) => location.protocol === "http:" || url.startsWith("https:");

/** Go to an address with the login. It travels in a form, because browsers store addresses. */
function bringLogin(action, target) {
  const fields = ["user", "token"].map((name) => element("input", { type: "hidden", name, value: login[name] }));
  const connection = element("form", { method: "post", action, target, rel: "noopener" }, fields);
  document.body.appendChild(connection).submit();
  connection.remove();
}

/** Open the page of another member, in this tab or a new one. */
export function continueAt(url, fragment, { inNewTab = false } = {}) {
  if (isLeaving) return;
  if (!inNewTab) storage.removeItem(STORED);
  if (login.token && isAsSafe(url)) bringLogin(`${url}/page/continue${fragment}`, inNewTab && "_blank");
  else if (inNewTab) open(`${url}/${fragment}`, "_blank", "noopener");
  else location.replace(`${url}/${fragment}`);
}

/**
 * Note that the node has refused a token. The page drops all that it has shown; with a draft, it only hides the rest.
 * The dialog opens once, so that it stays closed if the user cancels it.
 */
export function refused(sentToken, message) {
  if (sentToken !== login.token || isLeaving) return;
  const isDenied = /permission denied/.test(message);
  const hasEnded = login.token && !isDenied && !isRelayed;
  if ((hasEnded || wasAdmitted) && !hasDraft()) {
    if (hasEnded) store({ ...NOBODY, hasEnded: true });
    startOver();
  } else if (!isNeeded) {
    isNeeded = true;
    for (const conflict of document.querySelectorAll(".conflict")) conflict.replaceChildren(); // It shows a stored value beside the draft.
    say(trouble, isDenied ? lackOfRole() : isRelayed ? refusalOfRelay(message) : userName() || login.hasEnded ? ENDED : "");
    showUser();
    if (!isRelayed) ask();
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
  const lack = `permission denied: ${userName() || "this user"} lacks the role raftkv-monitor.`;
  if (!login.user) return `${lack} Run raftkv page with a login that has it:\n\nraftkv login create NAME --role raftkv-monitor`;
  return `${lack} Log in as another user, or run:\n\nraftkv role add raftkv-monitor\nraftkv user grant-role ${userName()} raftkv-monitor`;
}

const refusalOfRelay = (message) => (/raftkv page/.test(message) ? `To log in, ${message.trim()}.` : "The cluster no longer accepts the credential of raftkv page.");

function ask() {
  form.reset();
  if (!dialog.open) dialog.showModal();
}

function showUser() {
  say(byId("user"), userName());
  byId("log-in").hidden = !isNeeded || isRelayed;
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

/**
 * Connect the dialog and the header. `authenticate(name, password)` returns a token, and `revoke(token)` ends it.
 * `otherMember()` resolves to the URL of a member that might serve when this one does not, or to null.
 */
export function offerLogin({ authenticate, revoke, otherMember, drafts }) {
  hasDraft = drafts.hasDraft;

  /** The tab forgets the token first, because the user might close it during the request. */
  async function changeUser(next, ended = login.token) {
    store(next);
    leave();
    while (ended) {
      const attempt = revoke(ended).then(() => "", ({ message }) => message);
      const isStuck = await Promise.race([attempt, new Promise((later) => setTimeout(later, SLOW_MS, true))]);
      const url = isStuck && login.token && !next.token && !isRelayed && (await otherMember());
      if (url && isAsSafe(url)) return bringLogin(`${url}/page/leave`);
      const why = await attempt;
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
  addEventListener("pageshow", ({ persisted }) => persisted && (isLeaving || stored().id !== login.id) && startOver()); // Back can revive a page.
  addEventListener("storage", () => {
    if (stored().id === login.id) return;
    if (hasDraft()) login = stored(); // Another tab has logged in or out. The draft can be saved with its token.
    else startOver();
  });
  if (endedToken) changeUser(NOBODY, endedToken);
  showUser();
}
