// Reads the log of one container, across its restarts and broken connections, without repeating lines.

import { pause, send } from '../api/http.js';

const RETRY_MIN = 1000;
const RETRY_MAX = 15_000;
/** Characters after which a line without an end is broken. */
const LINE_MAX = 65_536;

/** Splits off the kubelet's timestamp: `{ stamp, time, raw }`. `time` sorts as text, to the nanosecond. */
export function stamped(line) {
  const [prefix, seconds, fraction = '', zone] = /^(\d{4}-\d\d-\d\dT[\d:]{8})(?:\.(\d+))?(Z|[+-]\d\d:\d\d) ?/.exec(line) ?? [];
  const date = new Date(`${seconds}${zone}`);
  if (Number.isNaN(date.getTime())) return { stamp: '', time: '', raw: line };
  return { stamp: prefix.trimEnd(), time: `${date.toISOString().slice(0, 19)}.${fraction.padEnd(9, '0')}Z`, raw: line.slice(prefix.length) };
}

/** The lines of a body, in the batches in which they arrive. */
async function* batches(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let open = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) break;
    const lines = (open + value).split('\n');
    open = lines.at(-1).length > LINE_MAX ? '' : lines.pop();
    yield lines;
  }
  if (open) yield [open];
}

export class Follower {
  /** `loading`, `reading`, `ended`, or the error of the last request. */
  state = 'loading';
  #path;
  #query;
  #listener;
  #container;
  #wake = () => {};
  #stop;
  /** The time of the newest line. */
  #newest = '';

  /** `lines` gets batches of `{ stamp, time, raw }`, and `changed` is called when `state` changes. */
  constructor(path, query, { lines, changed }) {
    this.#path = path;
    this.#query = query;
    this.#listener = { lines, changed };
  }

  /** Takes the container's latest status, and starts reading or continues where it was stopped. */
  update(container, signal) {
    this.#container = container;
    this.#wake();
    if (this.#stop) return;
    this.#stop = new AbortController();
    this.#run(AbortSignal.any([this.#stop.signal, signal]));
  }

  stop() {
    this.#stop?.abort();
    this.#stop = undefined;
  }

  /** Identifies the run of the container whose log the server returns. */
  get #instance() {
    const { containerID, restartCount } = this.#container.status ?? {};
    return `${containerID} ${restartCount}`;
  }

  #enter(state, signal) {
    if (signal.aborted) return;
    this.state = state;
    this.#listener.changed();
  }

  async #run(signal) {
    let wait = RETRY_MIN;
    while (!signal.aborted) {
      const instance = this.#instance;
      let isBroken = false;
      try {
        await this.#read(signal);
        wait = RETRY_MIN;
        this.#enter('ended', signal);
      } catch (error) {
        this.#enter(error, signal);
        if ([401, 403, 404].includes(error.code)) return;
        // 400 means that the container has not started.
        isBroken = error.code !== 400;
      }
      if (!this.#query.follow) return;
      await pause(wait, signal);
      wait = Math.min(wait * 2, RETRY_MAX);
      while (!signal.aborted && !isBroken && !this.#container.runs && instance === this.#instance) {
        await new Promise((wake) => { this.#wake = wake; });
      }
    }
  }

  async #read(signal) {
    // `sinceTime` counts whole seconds, so some lines come again.
    let known = this.#newest;
    const query = { ...this.#query, timestamps: 'true', sinceTime: known && `${known.slice(0, 19)}Z` };
    const response = await send(this.#path, { query, accept: 'text/plain, */*', signal });
    this.#enter('reading', signal);
    for await (const batch of batches(response.body)) {
      if (signal.aborted) return;
      const lines = [];
      for (const line of batch.map(stamped)) {
        if (known && line.time <= known) continue;
        known = '';
        // Lines of one container keep their order, even where those of stdout and stderr overtake each other.
        if (line.time > this.#newest) this.#newest = line.time;
        lines.push({ ...line, time: this.#newest });
      }
      this.#listener.lines(lines);
    }
  }
}
