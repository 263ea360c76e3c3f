// The picture of a workload as data: Ingresses and routes → Services → pods → volumes → nodes. Pure functions.

import { selects } from '../api/selectors.js';
import { count, tone } from '../ui/format.js';
import { toObject } from '../ui/router.js';
import { explainPod, explainService, explainWorkload } from './explain.js';

/** Boxes of one column; the rest is counted in one more. */
const BOXES = 6;
const WORST_FIRST = ['bad', 'wait', 'good', '', 'done'];

const byTone = (a, b) => WORST_FIRST.indexOf(a.tone) - WORST_FIRST.indexOf(b.tone);

/** A row of the server's pod table as `{ name, metadata, labels, status, node, ready, tone }`. */
export function podOf(columns, { cells, object: { metadata } }) {
  const cell = (title) => cells[columns.findIndex(({ name }) => name === title)];
  const allOf = (text) => new Set(text.split('/')).size === 1;
  const status = cell('Status');
  const ready = status === 'Running' && allOf(cell('Ready')) && allOf(cell('Readiness Gates') ?? '');
  const isUnready = status === 'Running' && !ready;
  return {
    name: metadata.name, metadata, labels: metadata.labels ?? {}, ready, node: cell('Node') === '<none>' ? '' : cell('Node'),
    status: isUnready ? 'Running, not ready' : status, tone: isUnready ? 'wait' : tone(status) || 'bad',
  };
}

/** The pods that get a box, the worst first. */
export const shownPods = (pods) => pods.toSorted((a, b) => byTone(a, b) || (a.name < b.name ? -1 : 1)).slice(0, BOXES);

/** Ready endpoints of a Service. An endpoint in a slice without ports gets no traffic, unless the Service has none either. */
function readyEndpoints(service, slices) {
  const own = slices.filter(({ metadata, ports }) =>
    metadata.labels?.['kubernetes.io/service-name'] === service.metadata.name && (ports?.length || !service.spec.ports?.length));
  const ready = own.flatMap(({ endpoints }) => endpoints ?? []).filter(({ conditions }) => conditions?.ready !== false);
  // A dual-stack pod is in two slices.
  return new Set(ready.map(({ targetRef, addresses }) => targetRef?.name ?? addresses[0])).size;
}

/** The Services in its own namespace that an Ingress or a Gateway API route leads to, and its hosts. */
function targetsOf({ kind, metadata, spec }) {
  const rules = spec.rules ?? [];
  if (kind === 'Ingress') {
    const backends = [spec.defaultBackend, ...rules.flatMap(({ http }) => http?.paths ?? []).map(({ backend }) => backend)];
    return { services: backends.map((backend) => backend?.service?.name), hosts: rules.map(({ host }) => host).filter(Boolean) };
  }
  const backends = rules.flatMap(({ backendRefs }) => backendRefs ?? [])
    .filter((backend) => (backend.kind ?? 'Service') === 'Service' && (backend.namespace ?? metadata.namespace) === metadata.namespace);
  return { services: backends.map(({ name }) => name), hosts: spec.hostnames ?? [] };
}

/** The volumes of a pod that are objects, as `[resource, kind, name]`, without the one that every pod has. */
function volumesOf({ volumes = [] }, podName) {
  const sources = volumes.filter(({ name }) => !name.startsWith('kube-api-access-')).flatMap((volume) => volume.projected?.sources ?? [volume]);
  return sources.map(({ name, persistentVolumeClaim: claim, ephemeral, configMap, secret }) =>
    (claim && ['persistentvolumeclaims', 'PVC', claim.claimName])
    || (ephemeral && podName && ['persistentvolumeclaims', 'PVC', `${podName}-${name}`])
    || (configMap && ['configmaps', 'ConfigMap', configMap.name])
    || (secret && ['secrets', 'Secret', secret.secretName ?? secret.name])).filter(Boolean);
}

function claimState(name, claims) {
  if (!claims) return {};
  const claim = claims.find(({ metadata }) => metadata.name === name);
  if (!claim) return { detail: 'Not found', tone: 'bad' };
  const { phase = 'Pending', capacity } = claim.status ?? {};
  return { detail: [phase, capacity?.storage].filter(Boolean).join(', '), tone: tone(phase) };
}

/** Boxes in columns, and the edges between them. */
class Picture {
  #columns = new Map(['Ingresses and routes', 'Services', 'Pods', 'Volumes', 'Nodes'].map((title) => [title, new Map()]));
  #edges = [];

  /** Adds a box unless it is there, and returns its id. */
  box(column, box) {
    const id = `${box.kind}/${box.name}`;
    this.#columns.get(column).set(id, { id, tone: '', ...box });
    return id;
  }

  edge(from, to) {
    this.#edges.push([from, to]);
  }

  /** Columns that have boxes, each cut to its worst; edges of the others lead to the box that counts them. */
  finish() {
    const merged = new Map();
    const columns = [...this.#columns].filter(([, boxes]) => boxes.size > 0).map(([title, all]) => {
      const boxes = [...all.values()];
      if (boxes.length <= BOXES + 1) return { title, boxes };
      const rest = boxes.sort(byTone).splice(BOXES);
      rest.forEach(({ id }) => merged.set(id, title));
      return { title, boxes: [...boxes, { id: title, name: `${rest.length.toLocaleString()} more`, tone: rest[0].tone }] };
    });
    const edges = new Map(this.#edges.map((edge) => edge.map((id) => merged.get(id) ?? id)).map((edge) => [edge.join(' '), edge]));
    return { columns, edges: [...edges.values()] };
  }
}

function addPods(picture, { namespace, template, pods, claims, nodes }) {
  const node = (name) => picture.box('Nodes', { kind: 'Node', name, href: toObject('nodes', '', name), detail: nodes.get(name), tone: tone(nodes.get(name) ?? '') });
  const volume = ([id, kind, name]) => picture.box('Volumes', { kind, name, href: toObject(id, namespace, name), ...(kind === 'PVC' && claimState(name, claims)) });
  const shown = shownPods(pods);
  const rest = pods.filter((pod) => !shown.includes(pod));
  const ready = rest.filter((pod) => pod.ready).length;
  const groups = shown.map((pod) => ({
    pods: [pod], volumes: volumesOf(pod.object?.spec ?? {}, pod.name),
    box: { kind: 'Pod', name: pod.name, href: toObject('pods', namespace, pod.name), detail: pod.status, tone: pod.tone },
  }));
  const shared = volumesOf(template?.spec ?? {});
  if (rest.length > 0) {
    groups.push({ pods: rest, volumes: shared, box: { name: `${rest.length.toLocaleString()} more`, detail: `${ready.toLocaleString()} ready`, tone: shownPods(rest)[0].tone } });
  }
  if (pods.length === 0) groups.push({ pods: [], volumes: shared, box: { name: 'No pods' } });
  return groups.map((group) => {
    const id = picture.box('Pods', group.box);
    const mounted = group.volumes.map(volume);
    mounted.forEach((to) => picture.edge(id, to));
    for (const name of new Set(group.pods.map((pod) => pod.node).filter(Boolean))) {
      const to = node(name);
      (mounted.length > 0 ? mounted : [id]).forEach((from) => picture.edge(from, to));
    }
    return { id, pods: group.pods };
  });
}

/** One sentence for each cause: replicas mostly fail alike. */
function podFindings({ pods, events, claims, nodes }) {
  const causes = new Map();
  for (const { object, node } of shownPods(pods).filter((pod) => pod.object)) {
    const finding = explainPod(object, { events, claims, nodeIsDown: /NotReady|Unknown/.test(nodes.get(node) ?? '') });
    const key = finding?.cause.replace(/ \(\d+ restarts?\)/, '').split(':')[0];
    if (finding && !causes.has(key)) causes.set(key, finding);
  }
  return [...causes.values()];
}

/**
 * `{ columns, edges, findings }` of a `subject`: a workload, a pod or a Service.
 *
 * `pods` are its own (see `podOf`; those that are shown also have their `object`), and `neighbours` others in its namespace. `nodes`
 * maps names to their status. `slices` and `claims` are undefined while unknown, and nothing is then concluded from their absence.
 */
export function graph(state) {
  const { subject, namespace, template, pods, neighbours, services, slices, routes, events } = state;
  const picture = new Picture();
  const groups = addPods(picture, state);
  const isWorkload = subject.kind !== 'Pod' && subject.kind !== 'Service';
  const findings = [isWorkload && explainWorkload(subject, events, pods.length > 0), ...podFindings(state)];
  for (const service of subject.kind === 'Service' ? [subject] : services) {
    const { name } = service.metadata;
    const ready = slices && readyEndpoints(service, slices);
    const selected = groups.filter((group) => (group.pods.length > 0 ? group.pods.some(({ labels }) => selects(service, labels)) : selects(service, template?.metadata?.labels)));
    // A Service that is named after the workload and leads nowhere was probably meant for it.
    if (selected.length === 0 && service !== subject && !(name === subject.metadata.name && ready === 0)) continue;
    const own = new Set(pods.map((pod) => pod.name));
    const finding = ready === 0 && neighbours && explainService(service, ready, [...pods, ...neighbours.filter((pod) => !own.has(pod.name))]);
    findings.push(finding);
    const id = picture.box('Services', {
      kind: 'Service', name, href: toObject('services', namespace, name), tone: ready ? 'good' : finding?.tone ?? '', isEmpty: ready === 0,
      detail: service.spec.externalName ?? (slices && count(ready, 'endpoint')),
    });
    selected.forEach((group) => picture.edge(id, group.id));
    for (const { resource, object } of routes) {
      const { services: names, hosts } = targetsOf(object);
      if (!names.includes(name)) continue;
      const refused = object.status?.parents?.flatMap(({ conditions }) => conditions ?? []).find(({ type, status }) => status === 'False' && /^(Accepted|ResolvedRefs)$/.test(type));
      picture.edge(picture.box('Ingresses and routes', {
        kind: object.kind, name: object.metadata.name, href: toObject(resource, namespace, object.metadata.name),
        detail: refused?.reason ?? ([...new Set(hosts)].join(', ') || 'any host'), tone: refused ? 'bad' : '',
      }), id);
    }
  }
  return { ...picture.finish(), findings: findings.filter(Boolean).map(({ text, tone: as }) => ({ text, tone: as })) };
}
