// The login: its token, its dialog, and its place in the header. A page belongs to one user, and is loaded anew for another.

import { byId, say } from "./dom.js";

const STORED = "raftkv-login"; // In the storage of this tab, so that a reload keeps the login.
const dialog = byId("login");
const form = dialog.querySelector("form");
const trouble = dialog.querySelector("[role=alert]");

const [, place, broughtUser, brought] = /^#?(.*?)(?:&user=([^&]*))?&login=(.*)$/.exec(location.hash) ?? [];
if (brought) {
  store({ user: new URLSearchParams(`user=${broughtUser ?? ""}`).get("user"), token: brought }); // A token needs no escaping in a URL.
  history.replaceState(null, "", `#${place}`);
}
let login = stored();
let isNeeded = false;

function stored() {
  return JSON.parse(sessionStorage.getItem(STORED)) ?? { user: "", token: "" };
}

function store(next) {
  sessionStorage.setItem(STORED, JSON.stringify(next));
}

/** The user of the password, or else of the browser's login file; empty without either. */
export const userName = () => login.user || document.body.dataset.login;
export const token = () => login.token;

/** Whether the node refuses this page until the user logs in. */
export const isLoginNeeded = () => isNeeded;

/** The URL of this page at another member. The token is in the fragment, which is not sent to servers. */
export function continued(url, fragment) {
  const isAsSafe = location.protocol === "http:" || url.startsWith("https:");
  return login.token && isAsSafe ? `${url}/${fragment}&user=${encodeURIComponent(login.user)}&login=${login.token}` : `${url}/${fragment}`;
}

/** Replace this page by that of another member. The tab must not keep the login here, where "Log out" would miss it. */
export function moveTo(url, fragment) {
  sessionStorage.removeItem(STORED);
  location.replace(continued(url, fragment));
}

/** Note that the node has refused a token. The dialog opens once, so that it stays closed if the user cancels it. */
export function refused(sentToken, message) {
  if (sentToken !== login.token || isNeeded) return;
  isNeeded = true;
  say(trouble, login.token || userName() ? reasonFor(message) : "");
  showUser();
  ask();
}

/** Note that the node has accepted a token, or needs none. */
export function admitted(sentToken) {
  if (sentToken !== login.token || !isNeeded) return;
  isNeeded = false;
  showUser();
  dialog.close();
}

function reasonFor(message) {
  if (!/permission denied/.test(message)) return "The login has ended. Log in again.";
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
}

/** Load the page anew, so that no data and no request of its user remains. The address can name that user's keys. */
function startOver() {
  document.body.hidden = true;
  byId("editor")?.remove();
  if (login.user) history.replaceState(null, "", location.pathname);
  location.reload();
}

/** Connect the dialog and the header. `authenticate(name, password)` returns a token; `mayDiscard()` asks about unsaved text. */
export function offerLogin({ authenticate, mayDiscard }) {
  function changeUser(next) {
    if (!mayDiscard()) return;
    store(next);
    startOver();
  }

  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const { name, password } = Object.fromEntries(new FormData(form));
    let next;
    try {
      next = { user: name, token: await authenticate(name, password) };
    } catch ({ message }) {
      say(trouble, /invalid user ID or password/.test(message) ? "Wrong user name or password." : message);
      return;
    }
    if (!dialog.open) return; // The user has cancelled.
    if (next.user !== login.user) return changeUser(next);
    login = next;
    store(next);
    admitted(next.token);
  });
  dialog.addEventListener("close", () => dialog.open || form.reset());
  byId("cancel-login").addEventListener("click", () => dialog.close());
  byId("log-in").addEventListener("click", ask);
  byId("log-out").addEventListener("click", () => changeUser({ user: "", token: "" }));
  addEventListener("pageshow", () => stored().user === login.user || startOver()); // Back can revive the page of a former user.
  showUser();
}
