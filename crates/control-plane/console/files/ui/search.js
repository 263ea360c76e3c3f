// The search dialog: finds any page, resource or object, and opens it.

import { resources } from '../api/discovery.js';
import { aliasesOf, listNames, rank } from '../api/search.js';
import { namespace } from '../api/session.js';
import { calmly } from './calm.js';
import { h, put } from './dom.js';
import { count } from './format.js';
import { icon } from './icons.js';
import { to, toObject } from './router.js';
import { MENU } from './sections.js';

const SHOWN = 40;

const PAGES = MENU.flat().map(({ title, href }) => ({ name: title, namespace: '', aliases: [], weight: -2, label: 'Page', href }));

/** Lists that the menu does not have under the same title. */
async function lists() {
  const all = [...(await resources({ fresh: true })).values()];
  return all.filter(({ verbs, title }) => verbs.includes('list') && !PAGES.some(({ name }) => name === title))
    .map((kind) => ({ name: kind.title, namespace: '', aliases: aliasesOf(kind), weight: -1, label: kind.group ? `List, ${kind.group}` : 'List', href: to('list', kind.id) }));
}

const hrefOf = (entry) => entry.href ?? toObject(entry.kind.id, entry.namespace, entry.name);

/** Opens the dialog, which closes with `signal` at the latest. */
export function search(signal) {
  if (document.querySelector('dialog[open]')) return;
  const closed = new AbortController();
  const input = h('input', {
    type: 'text', role: 'combobox', placeholder: 'Name, kind or namespace', 'aria-label': 'Search all objects', 'aria-controls': 'results',
    'aria-expanded': 'true', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', enterkeyhint: 'go',
  });
  const results = h('div.results', { id: 'results', role: 'listbox', 'aria-label': 'Results' });
  const status = h('p.quiet', { role: 'status' });
  const close = h('button.plain', { type: 'button', 'aria-label': 'Close', onclick: () => dialog.close() }, icon('close'));
  const dialog = h('dialog.search', { 'aria-label': 'Search' }, h('header', icon('search'), input, close), results, status);
  const entries = [...PAGES];
  let shown = [];
  /** The entry that the arrow keys have chosen, which stays chosen while more arrive. */
  let chosen;
  let progress = 'searching …';

  const active = () => Math.max(0, shown.indexOf(chosen));

  function mark() {
    [...results.children].forEach((option, at) => option.setAttribute('aria-selected', at === active()));
    input.setAttribute('aria-activedescendant', `result-${active()}`);
    results.children[active()]?.scrollIntoView({ block: 'nearest' });
  }

  function draw() {
    const query = input.value.trim();
    const found = query ? rank(entries, query) : PAGES;
    const before = shown;
    shown = found.slice(0, SHOWN);
    put(status, query ? [count(found.length, 'result'), progress].filter(Boolean).join(', ') : 'For example “web”, “svc web” or “pod kube-system”');
    if (before.length === shown.length && before.every((entry, at) => entry === shown[at])) return;
    put(results, shown.map((entry, at) => h('a', { role: 'option', id: `result-${at}`, tabindex: -1, href: hrefOf(entry), onclick: () => dialog.close() },
      h('span.name', entry.name), h('span.quiet', entry.namespace), h('span.badge', entry.label ?? entry.kind.kind))));
    mark();
  }

  input.addEventListener('input', () => {
    chosen = undefined;
    draw();
    mark();
  });
  input.addEventListener('keydown', (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.isComposing || (!step && event.key !== 'Enter')) return;
    event.preventDefault();
    if (step) {
      chosen = shown.at((active() + step) % shown.length);
      mark();
    } else {
      results.children[active()]?.click();
    }
  });
  dialog.addEventListener('click', ({ target }) => target === dialog && dialog.close());
  dialog.addEventListener('close', () => {
    closed.abort();
    dialog.remove();
  });
  signal.addEventListener('abort', () => dialog.close(), { signal: closed.signal });
  document.body.append(dialog);
  dialog.showModal();
  draw();

  const redraw = calmly(draw, closed.signal);
  const add = (more) => {
    entries.push(...more);
    redraw();
  };
  lists().then(add).then(() => listNames(namespace(), add, closed.signal))
    .then((missed) => missed > 0 && `${count(missed, 'resource')} could not be listed`, (error) => error.message)
    .then((outcome) => {
      progress = outcome;
      redraw();
    });
}
