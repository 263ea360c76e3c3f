// New objects from a manifest, as `kubectl apply --server-side` makes them.

import { pathOf, resourceOf } from '../api/discovery.js';
import { json } from '../api/http.js';
import { MANAGER } from '../api/workloads.js';
import { ask } from '../ui/dialog.js';
import { h } from '../ui/dom.js';
import { complain, say } from '../ui/notice.js';
import { toObject } from '../ui/router.js';
import { drafts } from '../yaml/drafts.js';
import { editor } from '../yaml/editor.js';
import { read } from '../yaml/text.js';

/** Applies one object and says where it is. */
async function apply(object, namespace) {
  const kind = await resourceOf(object?.apiVersion, object?.kind);
  if (!kind) throw new Error(`This server has no ${object?.kind ?? 'object without a kind'} in ${object?.apiVersion ?? 'no API'}.`);
  const name = object.metadata?.name;
  if (!name) throw new Error('metadata.name is missing.');
  const space = kind.namespaced ? object.metadata.namespace ?? (namespace || 'default') : '';
  await json(pathOf(kind, space, name), {
    method: 'PATCH', type: 'application/apply-patch+yaml', query: { fieldManager: MANAGER, fieldValidation: 'Strict' }, body: JSON.stringify(object),
  });
  return toObject(kind.id, space, name);
}

/** A button that asks for a manifest of this kind. */
export function create({ group, version, kind }, namespace) {
  const start = `apiVersion: ${group ? `${group}/` : ''}${version}\nkind: ${kind}\nmetadata:\n  name: \n`;
  const open = async () => {
    const closed = new AbortController();
    const page = location.hash;
    const changed = () => (yaml.text === start ? drafts.delete(start) : drafts.set(start, { text: yaml.text }));
    const yaml = await editor({ label: 'Manifest', text: drafts.get(start)?.text ?? start, changed }, closed.signal);
    const act = () => apply(read(yaml.text), namespace).catch((error) => {
      yaml.refuse(error);
      throw error;
    });
    const answer = ask({ title: `New ${kind}`, yes: 'Create', wide: true, content: yaml.element, act });
    yaml.focusAt(Math.min(start.length - 1, yaml.text.length));
    const address = await answer;
    closed.abort();
    // Leaving the page closes the dialog too, but is no decision to discard the text.
    if (address || location.hash === page) drafts.delete(start);
    if (!address) return;
    say(`${kind} created`);
    location.hash = address;
  };
  return h('button', { type: 'button', onclick: () => open().catch(complain) }, 'New');
}
