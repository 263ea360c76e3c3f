// Says in one sentence why a pod is not running, or why a Service has no endpoints. Pure functions of API objects.

import { selector, selects } from '../api/selectors.js';
import { count } from '../ui/format.js';

const bad = (cause) => ({ cause, tone: 'bad' });
const wait = (cause) => ({ cause, tone: 'wait' });

/** Characters of another component's message that are quoted; the events have all of it. */
const QUOTED = 240;

/** Another component's message, as the end of a sentence. */
function quote(message = '') {
  const text = message.replace(/rpc error: code = \w+ desc = /g, '').replace(/\s+/g, ' ').trim().replace(/[.:]+$/, '');
  return text && `: ${text.length > QUOTED ? `${text.slice(0, QUOTED)}…` : text}`;
}

const condition = ({ status }, wanted) => status?.conditions?.find(({ type }) => type === wanted);
const seen = (event) => Date.parse(event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp);

/** The message of an object's latest event that `test` accepts. */
const reported = (events, { metadata }, test) => events
  .filter((event) => event.involvedObject.uid === metadata.uid && test(event)).sort((a, b) => seen(b) - seen(a))[0]?.message;

function unscheduled(pod, { claims, events }) {
  const { schedulingGates = [], volumes = [], schedulerName } = pod.spec;
  if (schedulingGates.length > 0) return wait(`it waits for the scheduling gate ${schedulingGates[0].name}`);
  const message = condition(pod, 'PodScheduled')?.message;
  if (!message) return wait(`the scheduler ${schedulerName} has not placed it yet`);
  const missing = /persistentvolumeclaim "(.+?)" not found/.exec(message);
  if (missing) return bad(`its PersistentVolumeClaim ${missing[1]} does not exist`);
  const unbound = /unbound/.test(message) && claims.find(({ metadata, status }) =>
    status?.phase !== 'Bound' && volumes.some((volume) => volume.persistentVolumeClaim?.claimName === metadata.name));
  if (unbound) return bad(`its PersistentVolumeClaim ${unbound.metadata.name} is not bound${quote(reported(events, unbound, () => true))}`);
  // What follows the first sentence is about preemption and resource claims.
  return bad(`no node fits it${quote(message.replace(/^0\/\d+ nodes are available: /, '').split('. ')[0])}`);
}

function ending({ reason, exitCode, message }, { resources }) {
  const limit = resources?.limits?.memory;
  if (reason === 'OOMKilled') return limit ? `was killed for exceeding its memory limit of ${limit}` : 'was killed when the node ran out of memory';
  if (reason === 'StartError' || reason === 'ContainerCannotRun') return `could not be started${quote(message)}`;
  return `exited with code ${exitCode}${quote(message)}`;
}

/** Why a container does not run, unless it is only being created. */
function containerFault(pod, { spec, status, title }, events) {
  const { waiting, terminated } = status.state ?? {};
  const restarts = status.restartCount ? ` (${count(status.restartCount, 'restart')})` : '';
  const crashed = waiting?.reason === 'CrashLoopBackOff' ? status.lastState?.terminated : terminated;
  if (crashed) {
    // A container that is meant to keep running must not exit even with code 0.
    const mustRun = spec.restartPolicy === 'Always' || (pod.spec.restartPolicy === 'Always' && pod.spec.containers.includes(spec));
    if (crashed.exitCode === 0 && !mustRun) return undefined;
    const probe = [0, 137, 143].includes(crashed.exitCode) && crashed.reason !== 'OOMKilled' && (spec.livenessProbe || spec.startupProbe)
      && reported(events, pod, ({ message }) => /^(Liveness|Startup) probe/.test(message));
    return bad(probe ? `${title} was stopped after a failed probe${restarts}${quote(probe)}` : `${title} ${ending(crashed, spec)}${restarts}`);
  }
  const { reason, message } = waiting ?? {};
  if (!reason || reason === 'ContainerCreating' || reason === 'PodInitializing') return undefined;
  if (reason === 'ErrImageNeverPull') return bad(`image ${spec.image} is not on the node, and its pull policy is Never`);
  if (reason === 'InvalidImageName') return bad(`${spec.image} is not a valid image name`);
  if (/ImagePull/.test(reason)) {
    const detail = reported(events, pod, (event) => event.message.startsWith(`Failed to pull image "${spec.image}"`)) ?? message ?? '';
    return bad(`image ${spec.image} cannot be pulled${quote(detail.replace(/^(Back-off pulling|Failed to pull) image ".*?":? ?(ErrImagePull: )?/, ''))}`);
  }
  return bad(`${title} cannot be started${quote(message ?? reason)}`);
}

function containersOf({ spec, status }) {
  const sort = (specs = [], statuses = [], noun = 'container') => specs.map((one) =>
    ({ spec: one, title: `${noun} ${one.name}`, status: statuses.find(({ name }) => name === one.name) ?? {} }));
  return [...sort(spec.initContainers, status.initContainerStatuses, 'init container'), ...sort(spec.containers, status.containerStatuses)];
}

function starting(pod, containers, events) {
  const running = containers.find(({ status }) => status.state?.running);
  if (running && !pod.spec.containers.includes(running.spec)) return wait(`${running.title} has not finished`);
  const mount = reported(events, pod, ({ reason }) => /^Failed(Mount|AttachVolume|MapVolume)$/.test(reason));
  if (mount) return bad(`a volume cannot be mounted${quote(mount.replace(/^MountVolume\.\w+ failed for volume ".*?" ?: /, ''))}`);
  const sandbox = reported(events, pod, ({ reason }) => /^(FailedCreatePod(SandBox|Container)|NetworkNotReady)$/.test(reason));
  if (sandbox) return bad(`its sandbox cannot be created${quote(sandbox)}`);
  return wait(`node ${pod.spec.nodeName} is still pulling its images or creating its containers`);
}

function unready(pod, containers, events) {
  const failing = containers.find(({ status }) => status.state?.running && !status.ready);
  if (failing) {
    const probe = failing.status.started === false ? 'Startup' : 'Readiness';
    const message = reported(events, pod, (event) => event.message.startsWith(`${probe} probe`));
    const subject = `the ${probe.toLowerCase()} probe of ${failing.title}`;
    return message ? bad(`${subject} fails${quote(message.replace(/^\w+ probe \w+:/, ''))}`) : wait(`${subject} has not passed yet`);
  }
  const gate = pod.spec.readinessGates?.find(({ conditionType }) => condition(pod, conditionType)?.status !== 'True');
  return wait(gate ? `its readiness gate ${gate.conditionType} is not True` : `its Ready condition is not True${quote(condition(pod, 'Ready')?.message)}`);
}

function podFault(pod, { events = [], claims = [], nodeIsDown = false }) {
  const { metadata, spec, status } = pod;
  const as = (state, fault) => ({ state, ...fault });
  if (status.phase === 'Succeeded') return undefined;
  if (nodeIsDown && status.phase !== 'Failed') return as('may not be running', bad(`its node ${spec.nodeName} is not ready`));
  if (metadata.deletionTimestamp) {
    const held = metadata.finalizers?.[0];
    return as('is terminating', wait(held ? `it was deleted, and waits for the finalizer ${held}` : 'it was deleted'));
  }
  if (status.phase === 'Failed' && status.reason) {
    return as('has failed', bad(`${status.reason === 'Evicted' ? 'it was evicted' : `of ${status.reason}`}${quote(status.message)}`));
  }
  if (!spec.nodeName) return as('is not running', unscheduled(pod, { claims, events }));
  if (status.phase === 'Running' && condition(pod, 'Ready')?.status === 'True') return undefined;
  const containers = containersOf(pod);
  const fault = containers.map((container) => containerFault(pod, container, events)).find(Boolean);
  if (status.phase === 'Failed') return as('has failed', fault ?? bad(`its phase was set to Failed${quote(status.message)}`));
  if (fault || status.phase !== 'Running') return as('is not running', fault ?? starting(pod, containers, events));
  return as('is not ready', unready(pod, containers, events));
}

/** `{ text, tone, cause }`, or nothing for a pod that is ready or has completed. `known` has Warning `events`, `claims` and `nodeIsDown`. */
export function explainPod(pod, known = {}) {
  const fault = podFault({ status: {}, ...pod }, known);
  return fault && { text: `Pod ${pod.metadata.name} ${fault.state} because ${fault.cause}.`, tone: fault.tone, cause: fault.cause };
}

/** The labels of the pod that comes closest to a selector, as far as the selector names them. */
function nearest(wanted, pods) {
  const keys = Object.keys(wanted);
  const alike = (a, b) => [...a].sort().join() === [...b].sort().join() || a.startsWith(b) || b.startsWith(a);
  const score = (labels) => keys.reduce((sum, key) => sum + (labels[key] === wanted[key] ? 2 : labels[key] && alike(labels[key], wanted[key]) ? 1 : 0), 0);
  const best = pods.reduce((most, pod) => (score(pod.labels) > score(most?.labels ?? {}) ? pod : most), undefined);
  if (!best) return '';
  const different = keys.filter((key) => best.labels[key] !== wanted[key]);
  return ` (pod ${best.name} has ${different.map((key) => (key in best.labels ? `${key}=${best.labels[key]}` : `no label ${key}`)).join(' and ')})`;
}

function serviceFault(service, pods) {
  const { selector: matchLabels = {}, ports = [] } = service.spec;
  if (Object.keys(matchLabels).length === 0) return bad('it has no selector, and no EndpointSlice gives it a ready address');
  const selected = pods.filter(({ labels }) => selects(service, labels));
  if (selected.length === 0) return bad(`no pod matches its selector ${selector({ matchLabels })}${nearest(matchLabels, pods)}`);
  const ready = selected.filter((pod) => pod.ready);
  if (ready.length === 0) return bad(selected.length === 1 ? `its only pod, ${selected[0].name}, is not ready` : `none of its ${count(selected.length, 'pod')} is ready`);
  const spec = ready.find(({ object }) => object)?.object.spec;
  const names = [...(spec?.containers ?? []), ...(spec?.initContainers ?? [])].flatMap((container) => container.ports ?? []).map(({ name }) => name);
  const absent = spec && ports.find(({ targetPort }) => typeof targetPort === 'string' && !names.includes(targetPort));
  return absent ? bad(`its pods have no port named ${absent.targetPort}`) : wait('its EndpointSlices do not list its ready pods yet');
}

/** `{ text, tone }`, or nothing if there are `ready` endpoints or need be none. Pods are `{ name, labels, ready, object? }`. */
export function explainService(service, ready, pods) {
  if (ready > 0 || service.spec.type === 'ExternalName') return undefined;
  const { cause, tone } = serviceFault(service, pods);
  return { text: `Service ${service.metadata.name} has no endpoints because ${cause}.`, tone };
}

/** Why a workload's controller cannot create pods, such as a quota. Events count only while it `hasPods` not at all. */
export function explainWorkload(workload, events, hasPods) {
  const failure = condition(workload, 'ReplicaFailure');
  const isIdle = workload.spec.replicas === 0 || workload.status?.completionTime;
  const message = failure?.status === 'True' ? failure.message
    : !hasPods && !isIdle && reported(events, workload, ({ reason }) => reason === 'FailedCreate');
  return message ? { text: `${workload.kind} ${workload.metadata.name} cannot create pods${quote(message)}.`, tone: 'bad' } : undefined;
}
