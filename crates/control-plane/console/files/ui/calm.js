// Limits how often something that changes constantly is drawn.

import { betweenClicks } from './clicks.js';

/** Milliseconds between two calls. */
const CALM = 200;

/** A function that has `draw` called soon, once for many calls, and not after `signal`. */
export function calmly(draw, signal) {
  let drawn = -CALM;
  let timer;
  return () => {
    timer ??= setTimeout(() => betweenClicks(() => {
      timer = undefined;
      if (!signal.aborted) draw();
      drawn = performance.now();
    }), Math.max(0, drawn + CALM - performance.now()));
  };
}
