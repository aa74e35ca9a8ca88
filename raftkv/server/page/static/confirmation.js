// The one way in which the page asks before it overwrites, deletes or stops something.
//
// A confirmation needs a new, deliberate action on something visible. The question therefore covers the page, and takes the focus
// without giving it to a button. Its buttons ignore presses until half a second has passed without one, and a held key counts once.

import { byId, say } from "./dom.js";

const QUIET_MS = 500;
const dialog = byId("question");
const heading = dialog.querySelector("h2");
let timer = 0;
let resolveOpen = null;

/** Resolve to whether the user has pressed the button `action`. `details` are elements below the question. */
export function confirmed(question, action, ...details) {
  answer(false);
  say(heading, question);
  say(byId("yes"), action);
  dialog.querySelector(".details").replaceChildren(...details.filter(Boolean));
  dialog.showModal();
  heading.focus();
  awaitQuiet();
  return new Promise((resolve) => {
    resolveOpen = resolve;
  });
}

function answer(isYes) {
  dialog.close();
  resolveOpen?.(isYes);
  resolveOpen = null;
}

function awaitQuiet() {
  const setWaiting = (isWaiting) => dialog.querySelectorAll("button").forEach((button) => button.setAttribute("aria-disabled", isWaiting));
  setWaiting(true);
  clearTimeout(timer);
  timer = setTimeout(() => setWaiting(false), QUIET_MS);
}

dialog.addEventListener("click", ({ target }) => {
  if (byId("yes").ariaDisabled === "true") awaitQuiet();
  else if (target.matches("button")) answer(target.id === "yes");
});
dialog.addEventListener("close", () => dialog.open || answer(false));

/** A held Enter would press each button that gets the focus. In a text, it only adds lines. */
function dropHeldEnter(event) {
  const addsLine = event.target.matches("textarea") && !event.ctrlKey && !event.metaKey;
  if (!event.repeat || event.key !== "Enter" || addsLine) return;
  event.preventDefault();
  event.stopPropagation();
}

/** The first click of a double click can put another button in the same place. */
function dropSecondClick(event) {
  if (event.detail < 2 || !event.target.closest("button")) return;
  event.preventDefault();
  event.stopPropagation();
}

addEventListener("keydown", dropHeldEnter, true);
addEventListener("click", dropSecondClick, true);
