// Holds live updates back while a mouse button or a finger is down. The browser drops a click whose element is replaced
// between the press and the release, and sends it elsewhere if the element has moved.

/** Milliseconds from the release to its click, which a touch screen sends in a later task. */
const CLICK_DELAY = 50;

let isPressed = false;
let timer;
const waiting = new Set();

function resume() {
  timer = undefined;
  isPressed = false;
  const updates = [...waiting];
  waiting.clear();
  // One that fails does not lose the others.
  updates.forEach((update) => queueMicrotask(update));
}

function release() {
  if (isPressed) timer ??= setTimeout(resume, CLICK_DELAY);
}

export function watchPresses() {
  addEventListener('pointerdown', () => {
    clearTimeout(timer);
    timer = undefined;
    isPressed = true;
  }, true);
  for (const type of ['pointerup', 'pointercancel', 'contextmenu', 'change', 'keyup']) addEventListener(type, release, true);
  addEventListener('blur', release);
  // The menu of a `select` swallows the release.
  addEventListener('pointermove', ({ buttons }) => buttons === 0 && release(), true);
}

/** Calls `update` now, or after the click that is in progress. */
export function betweenClicks(update) {
  if (isPressed) waiting.add(update);
  else update();
}
