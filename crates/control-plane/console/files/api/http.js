// Requests to the API server that this page came from, and to nobody else.

import { credentials } from './session.js';

/** The API server, also when a proxy serves it under another path. */
const ROOT = new URL('../../', import.meta.url);

/** The media type of a list with metadata only. */
export const METADATA = 'application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json';

/** An answer that says no, in the server's own words. */
export class Failure extends Error {
  constructor(status, code = status.code) {
    super(status.message || status.reason || `The server answers ${code}.`);
    this.status = status;
    this.code = code;
  }
}

/** An address with its query; parameters without a value are left out. */
export function address(path, query = {}) {
  const url = new URL(path.replace(/^\//, ''), ROOT);
  for (const [name, value] of Object.entries(query)) {
    for (const one of [value].flat()) {
      if (one !== undefined && one !== '' && one !== false) url.searchParams.append(name, one);
    }
  }
  return url;
}

/**
 * Browsers break off all requests when a network appears or goes, as happens with every pod on the machine they run on. All
 * that the console asks for can be asked for twice: changes say what is to be, not what is to be added.
 */
const TRIES = 4;
const TRY_AGAIN = 150;

async function reach(url, options) {
  for (let tries = 1; ; tries += 1) {
    try {
      return await fetch(url, options);
    } catch (error) {
      if (options.signal?.aborted) throw error;
      if (tries === TRIES) throw new Failure({ message: 'The API server does not answer.' }, 0);
      await pause(TRY_AGAIN * tries, options.signal);
    }
  }
}

/** Sends a request; an answer that says no is thrown as a `Failure`. */
export async function send(path, { method = 'GET', query, accept = 'application/json', type, body, signal } = {}) {
  const who = credentials();
  const headers = { ...who.headers, accept };
  if (body !== undefined) headers['content-type'] = type ?? 'application/json';
  const response = await reach(address(path, query), {
    method, headers, signal, body, credentials: who.credentials, redirect: 'error', cache: 'no-store',
  });
  if (response.ok) return response;
  const text = await response.text();
  let status = { message: text.trim() };
  try {
    status = JSON.parse(text);
  } catch {
    // A proxy on the way has words of its own.
  }
  if (response.status === 401) dispatchEvent(new Event('unauthorized'));
  throw new Failure(status, response.status);
}

/** Sends a request and reads its answer. A browser would get it indented, which costs time on both sides. */
export async function json(path, options = {}) {
  const query = { pretty: 'false', ...options.query };
  const body = typeof options.body === 'object' ? JSON.stringify(options.body) : options.body;
  return (await send(path, { ...options, query, body })).json();
}

/** Waits; ends early when `signal` says so. */
export const pause = (milliseconds, signal) =>
  new Promise((done) => {
    const timer = setTimeout(done, milliseconds);
    signal?.addEventListener('abort', () => { clearTimeout(timer); done(); }, { once: true });
  });
