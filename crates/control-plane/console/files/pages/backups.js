// The volumes of the built-in provisioner with their latest backups and moves, and the latest backups of the cluster.

import { resource } from '../api/discovery.js';
import { BACKUP_ERROR, LAST_BACKUP, LOCAL_PROVISIONER, MOVE, PATH } from '../api/keys.js';
import { live } from '../api/live.js';
import { namespace } from '../api/session.js';
import { calmly } from '../ui/calm.js';
import { h, put } from '../ui/dom.js';
import { age, bytes, moment } from '../ui/format.js';
import { badge, empty, failure, prose, section, table } from '../ui/parts.js';
import { toObject } from '../ui/router.js';

/** Volumes that are shown; a namespace narrows them down. */
const SHOWN = 500;

/** Anyone who may edit the object can have written anything there. */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const objects = (list) => [...list.rows.values()].map(({ object }) => object);
const claimOf = ({ spec: { claimRef: claim }, metadata }) => (claim ? `${claim.namespace}/${claim.name}` : metadata.name);

/** In place of a table without rows. */
const nothing = (list, ...content) => (list.failure ? failure(list.failure) : list.complete ? empty(...content) : h('p.quiet', 'Loading …'));

function volumeRow(volume) {
  const { name, annotations } = volume.metadata;
  const node = volume.spec.nodeAffinity?.required?.nodeSelectorTerms?.[0]?.matchExpressions?.[0]?.values?.[0];
  const [last, error] = [annotations[LAST_BACKUP], annotations[BACKUP_ERROR]];
  const move = parsed(annotations[MOVE]);
  const isMoving = move && !['Done', 'Failed'].includes(move.phase);
  // Version 0.2 keeps the annotation when it restores a volume into the data directory.
  const path = volume.spec.local?.path?.startsWith(`${annotations[PATH]}/`) && annotations[PATH];
  return [
    h('a', { href: toObject('persistentvolumes', '', name) }, claimOf(volume)),
    [node ?? 'shared', path].filter(Boolean).join(':'),
    volume.spec.capacity?.storage,
    isMoving ? badge(`Moving to ${move.to}`, 'wait') : badge(volume.status?.phase ?? ''),
    [last ? h('span', { title: moment(last) }, `${age(last)} ago`) : h('span.quiet', 'never'), error && h('p.bad', prose(`Not in the latest: ${error}`))],
  ];
}

function volumeTable(volumes, where) {
  const own = objects(volumes)
    .filter(({ metadata }) => metadata.annotations?.['pv.kubernetes.io/provisioned-by'] === LOCAL_PROVISIONER)
    .filter(({ spec }) => !where || spec.claimRef?.namespace === where)
    .sort((a, b) => claimOf(a).localeCompare(claimOf(b)));
  if (own.length === 0) return nothing(volumes, 'No local volumes');
  return [
    table(['Claim', 'Node', 'Capacity', 'Status', 'Last backup'], own.slice(0, SHOWN).map(volumeRow)),
    own.length > SHOWN && h('p.quiet', `and ${own.length - SHOWN} more`),
  ];
}

function runRow(run, repositories) {
  const damaged = repositories?.[run.repository]?.damagedBackups;
  const partial = run.missing > 0 ? badge(`Partial: ${run.missing} missing`, 'wait') : badge('Whole', 'good');
  const made = Array.isArray(damaged) && damaged.includes(run.name) ? badge('Damaged', 'bad') : partial;
  return [
    String(run.name), `${age(run.time)} ago`, String(run.namespace ?? 'all'), String(run.volumes), bytes(run.bytes), String(run.repository),
    run.error ? [badge('Failed'), h('p.bad', prose(run.error))] : [made, run.skipped > 0 && h('p.quiet', `${run.skipped} claims skipped`)],
  ];
}

function runTable(record) {
  const [runs, repositories] = ['runs.json', 'repositories.json'].map((key) => parsed(objects(record)[0]?.data?.[key]));
  if (!Array.isArray(runs) || runs.length === 0) return nothing(record, 'No backups', h('p', 'Run ', h('code', 'isopod backup create'), ' on a server.'));
  return table(['Name', 'Time', 'Namespace', 'Volumes', 'Size', 'Repository', 'Result'], runs.filter(Boolean).map((run) => runRow(run, repositories)));
}

export async function backups(_, signal) {
  const where = namespace();
  const [volumeKind, mapKind] = await Promise.all([resource('persistentvolumes'), resource('configmaps')]);
  const volumes = live(volumeKind, { whole: true }, signal);
  const record = live(mapKind, { namespace: 'kube-system', fields: 'metadata.name=isopod-backups', whole: true }, signal);
  const [above, below] = [h('div'), h('div')];
  const draw = calmly(() => {
    put(above, volumeTable(volumes, where));
    put(below, runTable(record));
  }, signal);
  volumes.listen(draw, signal);
  record.listen(draw, signal);
  return h('div.page', h('header.title', h('h1', 'Volumes and backups')), section('Local volumes', above), section('Latest backups', below));
}
