// The scroll position while the page grows and shrinks: a linked section stays at the top, and a button under the pointer.

const root = document.documentElement;
const main = document.querySelector("main");
let linked = null; // The section of the last link, until the user acts.
let pointed = null;
let padded = null; // The section that padding holds in its place, until the pointer leaves it.

const topOf = (node) => node.getBoundingClientRect().top;

/** Scroll to a section, and stay there while those above it grow. */
export function scrollToSection(section) {
  if (!section) return;
  section.scrollIntoView();
  linked = { section, scrolled: scrollY, height: root.scrollHeight };
}

export function leaveSection() {
  linked = null;
}

/** The ID of the section that the user looks at; empty at the top of the page, which has the leader and the members. */
export function sectionInView() {
  const sections = [...document.querySelectorAll("main > section:not(#findings)")];
  const section = linked?.section ?? (scrollY && sections.find((one) => one.getBoundingClientRect().bottom > innerHeight / 4));
  return section && section !== sections[0] ? section.id : "";
}

function onScroll() {
  if (linked && linked.height === root.scrollHeight && linked.scrolled !== scrollY) leaveSection();
  if (pointed) pointed.top = topOf(pointed.button);
}

function onResize() {
  if (linked) scrollToSection(linked.section);
  else if (pointed?.button.offsetParent) holdInPlace(pointed);
}

/** Padding does what scrolling cannot, if the page has shrunk near its top. */
function holdInPlace({ button, top }) {
  scrollBy(0, topOf(button) - top);
  const missing = top - topOf(button);
  if (missing < 1) return;
  padded = button.closest("section");
  main.style.paddingTop = `${parseFloat(main.style.paddingTop || 0) + missing}px`;
}

function onPointer({ target }) {
  if (padded && !padded.contains(target)) {
    padded = null;
    main.style.paddingTop = "";
  }
  const button = target.closest("main button");
  pointed = button && { button, top: topOf(button) };
}

new ResizeObserver(onResize).observe(document.body);
// The red notice stays in view, so a jump ends below it.
new ResizeObserver(([{ target }]) => root.style.setProperty("--notice", `${target.offsetHeight}px`)).observe(document.getElementById("lost"));
addEventListener("scroll", onScroll, true);
addEventListener("pointermove", onPointer);
for (const act of ["pointerdown", "wheel", "keydown"]) addEventListener(act, leaveSection, { capture: true, passive: true });
