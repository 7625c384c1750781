// Restores the scroll position after Back and Forward. The browser cannot, because a view is short until its data arrives.

/** The position that the view had when the user left it. It is forgotten once the user acts. @type {number | undefined} */
let wanted = history.state?.top;

/** Saves the position in the current entry of the history. */
export const saveScroll = () => history.replaceState({ top: wanted ?? scrollY }, "");

/** Scrolls a view that has just been opened to its saved position, or else to its start. */
export const scrollToStart = () => scrollTo(0, wanted ?? 0);

function restore() {
  if (wanted === undefined) return;
  scrollTo(0, wanted);
  // A view that is still loading may grow above this position.
  if (Math.abs(scrollY - wanted) < 1 && !document.querySelector("main .loading")) wanted = undefined;
}

history.scrollRestoration = "manual";
addEventListener("scrollend", saveScroll);
addEventListener("popstate", () => {
  wanted = history.state?.top;
  requestAnimationFrame(restore);
});
new ResizeObserver(restore).observe(document.body);
for (const type of ["wheel", "pointerdown", "keydown"]) addEventListener(type, () => (wanted = undefined));
