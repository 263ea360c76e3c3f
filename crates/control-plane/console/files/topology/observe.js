// Follows the objects around a workload, a pod or a Service, and keeps their graph up to date.
//
// Pods are followed as table rows, and only those with a box are read whole, so 10,000 replicas cost what their list costs.

import { resources } from '../api/discovery.js';
import { live, wholeObjects } from '../api/live.js';
import { selector } from '../api/selectors.js';
import { calmly } from '../ui/calm.js';
import { graph, podOf, shownPods } from './graph.js';

const ROUTES = ['ingresses.networking.k8s.io', ...['http', 'grpc', 'tls', 'tcp', 'udp'].map((name) => `${name}routes.gateway.networking.k8s.io`)];

/** The query for an object's pods, or nothing if it selects none. That of a CronJob gives the pods of all Jobs. */
export function podsQuery({ kind, metadata, spec }) {
  if (kind === 'Pod') return { fields: `metadata.name=${metadata.name}` };
  if (kind === 'CronJob') return { labels: 'batch.kubernetes.io/job-name' };
  const labels = selector(kind === 'Service' ? { matchLabels: spec.selector } : spec.selector);
  return labels ? { labels } : undefined;
}

const rowsOf = (list) => [...(list?.rows.values() ?? [])];
const objectsOf = (list) => rowsOf(list).map(({ object }) => object);
const podsOf = (list) => rowsOf(list).map((row) => (row.pod ??= podOf(list.columns, row)));
const isOwnedBy = ({ metadata }, uids) => metadata.ownerReferences?.some(({ uid }) => uids.includes(uid));

/** Calls `show` with the graph, or with `{ failure }` if pods cannot be listed. What else cannot be listed is left out. */
export async function observe(current, show, signal) {
  const kinds = await resources();
  if (signal.aborted) return () => {};
  const { namespace } = current().metadata;
  const update = calmly(draw, signal);
  const follow = (id, options = { whole: true }) => {
    const list = kinds.has(id) ? live(kinds.get(id), { namespace, ...options }, signal) : undefined;
    list?.listen(update, signal);
    return list;
  };
  const query = podsQuery(current());
  const own = query && follow('pods', query);
  const jobs = current().kind === 'CronJob' ? follow('jobs.batch', {}) : undefined;
  const services = follow('services');
  const slices = follow('endpointslices.discovery.k8s.io');
  const claims = follow('persistentvolumeclaims');
  const events = follow('events', { fields: 'type=Warning', whole: true });
  const nodes = follow('nodes', { namespace: '' });
  const routes = ROUTES.map((id) => [id, follow(id)]);
  const whole = wholeObjects(kinds.get('pods'), update, signal);
  /** All pods of the namespace, which are followed only once a Service has no endpoints. */
  let neighbours;

  function draw() {
    if (own?.failure && own.rows.size === 0) return show({ failure: own.failure });
    if (own && !own.complete) return undefined;
    const subject = current();
    const ownJobs = objectsOf(jobs).filter((job) => isOwnedBy(job, [subject.metadata.uid])).map(({ metadata }) => metadata.uid);
    const pods = podsOf(own).filter((pod) => !jobs || isOwnedBy(pod, ownJobs));
    const shown = shownPods(pods);
    whole(shown.map(({ metadata }) => metadata)).forEach((object, at) => { shown[at].object = object; });
    const status = nodes.columns.findIndex(({ name }) => name === 'Status');
    const result = graph({
      subject, namespace, pods, template: (subject.spec.jobTemplate ?? subject).spec.template,
      neighbours: neighbours?.complete ? podsOf(neighbours) : undefined,
      services: objectsOf(services), events: objectsOf(events),
      slices: slices.complete ? objectsOf(slices) : undefined,
      claims: claims.complete ? objectsOf(claims) : undefined,
      nodes: new Map(rowsOf(nodes).map(({ object, cells }) => [object.metadata.name, cells[status]])),
      routes: routes.flatMap(([resource, list]) => objectsOf(list).map((object) => ({ resource, object }))),
    });
    if (result.columns.some(({ boxes }) => boxes.some(({ isEmpty }) => isEmpty))) neighbours ??= follow('pods', {});
    return show(result);
  }
  return update;
}
