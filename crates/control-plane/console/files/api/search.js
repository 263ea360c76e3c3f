// The names of all objects, and how a query ranks them.
//
// The API has no search, so every resource is listed, with metadata only, when somebody starts to search.

import { pathOf, resources } from './discovery.js';
import { METADATA, json } from './http.js';

/** What is searched for most: listed first, and ranked in this order. */
const FIRST = [
  'deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'cronjobs.batch', 'services', 'ingresses.networking.k8s.io', 'nodes',
  'namespaces', 'configmaps', 'secrets', 'persistentvolumeclaims', 'jobs.batch', 'pods',
];
/** Resources whose names only repeat those of other objects, or that are not stored. */
const SKIPPED = /^(events($|\.events\.k8s\.io$)|endpoints$|componentstatuses$|\w+\.metrics\.k8s\.io$)/;
/** Requests at a time; over HTTP/1.1 a browser has six connections. */
const PARALLEL = 4;
const PAGE = 2000;

const weightOf = ({ id }) => (FIRST.includes(id) ? FIRST.indexOf(id) : FIRST.length);

/** The words by which a query can name a resource. */
export const aliasesOf = ({ kind, resource, shortNames }) => [kind.toLowerCase(), resource, ...shortNames];

async function list(kind, namespace, found, signal) {
  const shared = { kind, aliases: aliasesOf(kind), weight: weightOf(kind) };
  let next;
  do {
    const { items, metadata } = await json(pathOf(kind, namespace), { accept: METADATA, query: { limit: PAGE, continue: next }, signal });
    found((items ?? []).map(({ metadata: { name, namespace: space = '' } }) => ({ ...shared, name, namespace: space })));
    next = metadata?.continue;
  } while (next);
}

/**
 * Calls `found` with entries `{ kind, aliases, weight, namespace, name }` as they arrive. A resource that the user may not list in
 * all namespaces is listed in `namespace`. Returns the number of resources that could not be listed.
 */
export async function listNames(namespace, found, signal) {
  const kinds = [...(await resources()).values()].filter(({ id, verbs }) => verbs.includes('list') && !SKIPPED.test(id));
  kinds.sort((a, b) => weightOf(a) - weightOf(b));
  let missed = 0;
  const work = async () => {
    while (kinds.length > 0 && !signal.aborted) {
      const kind = kinds.shift();
      await list(kind, '', found, signal)
        .catch((error) => (error.code === 403 && kind.namespaced && namespace ? list(kind, namespace, found, signal) : Promise.reject(error)))
        .catch(() => { missed += 1; });
    }
  };
  await Promise.all(Array.from({ length: PARALLEL }, work));
  return missed;
}

/** How well a word fits an entry: 0 is best, and infinite is not at all. */
function distance({ name, namespace, aliases }, word) {
  const lower = name.toLowerCase();
  if (lower === word) return 0;
  if (lower.startsWith(word)) return 1;
  if (aliases.includes(word) || namespace === word) return 2;
  if (lower.includes(word)) return 3;
  return namespace.startsWith(word) || aliases.some((alias) => alias.startsWith(word)) ? 4 : Infinity;
}

/** The entries that fit every word of a query, such as `svc shop/web`, the best first. */
export function rank(entries, query) {
  const words = query.toLowerCase().split(/[\s/]+/).filter(Boolean);
  const fitting = [];
  for (const entry of entries) {
    const total = words.reduce((sum, word) => sum + distance(entry, word), 0);
    if (total < Infinity) fitting.push([total, entry]);
  }
  return fitting.sort(([a, one], [b, other]) => a - b || one.weight - other.weight).map(([, entry]) => entry);
}
