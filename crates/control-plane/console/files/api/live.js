// A resource as it is now: listed page by page, then watched. Rows come as the server's tables have them.

import { betweenClicks } from '../ui/clicks.js';
import { pathOf } from './discovery.js';
import { Failure, json, pause, send } from './http.js';

const ACCEPT = 'application/json;as=Table;v=v1;g=meta.k8s.io,application/json';
/** Objects of a page: few enough that the first ones are there at once. */
const PAGE = 500;
/** Milliseconds that a list nobody looks at is kept up to date: whoever goes back finds it there. */
const LINGER = 20_000;
/** Milliseconds between lists where watches cannot be had. */
const POLL = 5000;
const RETRY_MIN = 1000;
const RETRY_MAX = 30_000;

/**
 * Whether many requests share a connection. Of others a browser opens six at most, and watches would use them up: then the
 * list is asked for again and again.
 */
export const isMultiplexed = () =>
  /^h[23]/.test(performance.getEntriesByType('navigation')[0]?.nextHopProtocol ?? '');

/** The lines of a body as they come, each a JSON document. */
async function* documents(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const lines = (rest + value).split('\n');
      rest = lines.pop();
      for (const line of lines) if (line) yield JSON.parse(line);
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** Objects of one resource. `rows` maps uids to `{ cells, object }`; `change` fires at most once a frame. */
export class Live extends EventTarget {
  columns = [];
  rows = new Map();
  /** Whether everything has been listed once. */
  complete = false;
  /** Why there is nothing, or nothing new. */
  failure = null;
  #path;
  #query;
  #stop = new AbortController();
  #told = false;

  constructor(resource, { namespace = '', labels = '', fields = '', whole = false } = {}) {
    super();
    this.#path = pathOf(resource, namespace);
    this.#query = { labelSelector: labels, fieldSelector: fields, includeObject: whole ? 'Object' : 'Metadata' };
    this.#run(this.#stop.signal);
  }

  stop() {
    this.#stop.abort();
  }

  /** Calls back at once and at every change, until `signal`. */
  listen(callback, signal) {
    this.addEventListener('change', callback, { signal });
    callback();
  }

  #changed() {
    if (this.#told) return;
    this.#told = true;
    requestAnimationFrame(() => betweenClicks(() => {
      this.#told = false;
      this.dispatchEvent(new Event('change'));
    }));
  }

  async #run(signal) {
    let wait = RETRY_MIN;
    while (!signal.aborted) {
      try {
        const version = await this.#list(signal);
        wait = RETRY_MIN;
        if (isMultiplexed()) await this.#watch(version, signal);
        else await pause(POLL, signal);
      } catch (error) {
        if (signal.aborted) return;
        this.failure = error;
        this.#changed();
        // Asking again changes nothing about these.
        if ([401, 403, 404, 405].includes(error.code)) return;
        await pause(wait, signal);
        wait = Math.min(wait * 2, RETRY_MAX);
      }
    }
  }

  async #list(signal) {
    const seen = new Set();
    let next;
    let version;
    do {
      const query = { ...this.#query, limit: PAGE, continue: next };
      const table = await json(this.#path, { accept: ACCEPT, query, signal });
      if (table.columnDefinitions?.length) this.columns = table.columnDefinitions;
      for (const row of table.rows ?? []) {
        seen.add(row.object.metadata.uid);
        this.rows.set(row.object.metadata.uid, row);
      }
      next = table.metadata.continue;
      version = table.metadata.resourceVersion;
      this.failure = null;
      this.#changed();
    } while (next);
    for (const uid of this.rows.keys()) if (!seen.has(uid)) this.rows.delete(uid);
    this.complete = true;
    this.#changed();
    return version;
  }

  /** Follows changes from a version on; comes back when the server has forgotten it. */
  async #watch(from, signal) {
    let version = from;
    while (!signal.aborted) {
      const query = { ...this.#query, pretty: 'false', watch: 'true', allowWatchBookmarks: 'true', resourceVersion: version };
      const opened = performance.now();
      const response = await send(this.#path, { accept: ACCEPT, query, signal });
      this.failure = null;
      try {
        for await (const { type, object } of documents(response.body)) {
          if (type === 'ERROR') {
            if (object.code === 410) return;
            throw new Failure(object);
          }
          version = object.metadata?.resourceVersion ?? version;
          if (type !== 'BOOKMARK') this.#take(type, object.rows?.[0]);
        }
      } catch (error) {
        // A connection that breaks is opened again, from where it was.
        if (signal.aborted || error instanceof Failure) throw error;
      }
      if (performance.now() - opened < RETRY_MIN) await pause(RETRY_MIN, signal);
    }
  }

  #take(type, row) {
    if (!row) return;
    if (type === 'DELETED') this.rows.delete(row.object.metadata.uid);
    else this.rows.set(row.object.metadata.uid, row);
    this.#changed();
  }
}

const shared = new Map();

/** The live list of a resource, shared by all who look at the same, until the last of their signals. */
export function live(resource, { namespace = '', labels = '', fields = '', whole = false }, signal) {
  const options = { namespace, labels, fields, whole };
  const key = JSON.stringify([resource.id, resource.version, options]);
  const entry = shared.get(key) ?? { list: new Live(resource, options), users: 0 };
  shared.set(key, entry);
  clearTimeout(entry.timer);
  entry.users += 1;
  signal.addEventListener('abort', () => {
    entry.users -= 1;
    if (entry.users) return;
    const end = () => {
      entry.list.stop();
      shared.delete(key);
    };
    // A failed list is requested again on next use.
    if (entry.list.failure) end();
    else entry.timer = setTimeout(end, LINGER);
  }, { once: true });
  return entry.list;
}

/**
 * Reads a few objects of a list that has only their metadata. The returned function takes metadata and gives the objects as far
 * as they are known; it reads those that are new or have changed, and calls `arrived` after each.
 */
export function wholeObjects(resource, arrived, signal) {
  let known = new Map();
  const read = async (entry, { namespace, name, resourceVersion }) => {
    Object.assign(entry, { resourceVersion, busy: true });
    // An object that cannot be read is tried again when it changes.
    entry.object = await json(pathOf(resource, namespace, name), { signal }).catch(() => entry.object);
    entry.busy = false;
    betweenClicks(arrived);
  };
  return (wanted) => {
    known = new Map(wanted.map(({ uid }) => [uid, known.get(uid) ?? {}]));
    return wanted.map((metadata) => {
      const entry = known.get(metadata.uid);
      if (!entry.busy && entry.resourceVersion !== metadata.resourceVersion) read(entry, metadata);
      return entry.object;
    });
  };
}
