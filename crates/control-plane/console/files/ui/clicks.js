// Keeps a click on a link that an update replaces between the press and the release, which the browser drops.
//
// Buttons are left alone: an equal one at the same position may act on another object.

const linkAt = ({ target }) => target.closest?.('a[href]');
const isPlain = (event) => event.button === 0 && !(event.altKey || event.ctrlKey || event.metaKey || event.shiftKey);

export function keepClicks() {
  let pressed;
  addEventListener('mousedown', (event) => { pressed = linkAt(event); }, true);
  addEventListener('mouseup', (event) => {
    const link = linkAt(event);
    if (pressed && !pressed.isConnected && link?.href === pressed.href && isPlain(event)) link.click();
    pressed = undefined;
  }, true);
}
