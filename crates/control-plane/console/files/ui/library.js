// Loads a large bundled library when a page first needs it.

import { pause } from '../api/http.js';

const TRIES = 4;
const TRY_AGAIN = 150;

const loaded = new Map();
/** Browsers remember that a module failed to load, so each retry uses another address. */
let failures = 0;

async function load(name) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await import(`../vendor/${name}.mjs${failures ? `?retry=${failures}` : ''}`);
    } catch (error) {
      failures += 1;
      if (tries === TRIES) {
        loaded.delete(name);
        throw error;
      }
      await pause(TRY_AGAIN * tries);
    }
  }
}

/** The exports of `codemirror` or `xterm`. */
export function library(name) {
  if (!loaded.has(name)) loaded.set(name, load(name));
  return loaded.get(name);
}
