// The resources that the server has: all, or the custom ones.

import { resources as known } from '../api/discovery.js';
import { METADATA, json } from '../api/http.js';
import { h, put } from '../ui/dom.js';
import { empty, table } from '../ui/parts.js';
import { to } from '../ui/router.js';

const DEFINITIONS = 'customresourcedefinitions.apiextensions.k8s.io';

async function catalogue(heading, keep, ...actions) {
  const all = [...(await known({ fresh: true })).values()].filter((one) => one.verbs.includes('list') && keep(one));
  all.sort((a, b) => a.group.localeCompare(b.group) || a.title.localeCompare(b.title));
  const find = h('input', { type: 'search', placeholder: 'Find', 'aria-label': 'Find a resource' });
  const place = h('div');
  const draw = () => {
    const word = find.value.toLowerCase().trim();
    const rows = all
      .filter(({ id, kind, shortNames }) => [id, kind, ...shortNames].some((name) => name.toLowerCase().includes(word)))
      .map(({ id, title, group, version, shortNames, namespaced }) => [
        h('a', { href: to('list', id) }, title), group ? `${group}/${version}` : version, shortNames.join(', '), namespaced ? 'Namespace' : 'Cluster',
      ]);
    put(place, rows.length > 0 ? table(['Resource', 'API', 'Short names', 'Scope'], rows) : empty('No resources'));
  };
  find.addEventListener('input', draw);
  draw();
  return h('div.page', h('header.title', h('h1', heading), actions), h('div.tools', find), place);
}

export const resources = () => catalogue('All resources', () => true);

export async function custom() {
  const isCustom = await json('/apis/apiextensions.k8s.io/v1/customresourcedefinitions', { accept: METADATA }).then(
    ({ items }) => ({ id }) => items?.some(({ metadata }) => metadata.name === id),
    // Few users may list definitions. Built-in groups have no dot, or end in k8s.io.
    () => ({ group }) => group.includes('.') && !group.endsWith('.k8s.io'),
  );
  return catalogue('Custom resources', isCustom, h('a.button', { href: to('list', DEFINITIONS) }, 'Definitions'));
}
