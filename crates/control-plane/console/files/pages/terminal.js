// A shell in a container.

import { SHELL, exec } from '../api/exec.js';
import { terminalView } from '../terminal/view.js';
import { h, put } from '../ui/dom.js';
import { containersOf } from './pod.js';

export function terminal({ namespace, name, current, rest }, signal) {
  const names = containersOf(current()).filter(({ runs }) => runs).map((container) => container.name);
  const container = h('select', { 'aria-label': 'Container' }, names.map((one) => h('option', { value: one }, one)));
  if (names.includes(rest[0])) container.value = rest[0];
  const command = h('input', { placeholder: 'Shell', 'aria-label': 'Command', autocapitalize: 'off', autocomplete: 'off', spellcheck: 'false' });
  const again = h('button', { type: 'submit' }, 'Start again');
  const state = h('p.quiet', { role: 'status' });
  const place = h('div.terminal-place');
  let session = new AbortController();

  async function connect() {
    session.abort();
    session = new AbortController();
    const end = AbortSignal.any([session.signal, signal]);
    if (names.length === 0) {
      put(state, 'No container of this pod runs.');
      return;
    }
    put(state, 'Connecting …');
    let channel;
    const view = await terminalView({ send: (text) => channel?.input(text), resized: (...size) => channel?.resize(...size) }, end);
    put(place, view.element);
    const words = command.value.trim().split(/\s+/).filter(Boolean);
    const target = { namespace, pod: name, container: container.value, command: words.length ? words : SHELL };
    channel = await exec(target, {
      output: (bytes) => view.write(bytes),
      opened: () => {
        put(state);
        channel.resize(...view.size());
      },
      ended: (why) => put(state, why),
    }, end);
  }

  const start = () => connect().catch((error) => error.name !== 'AbortError' && put(state, error.message));
  container.addEventListener('change', start);
  const submit = (event) => {
    event.preventDefault();
    start();
  };
  start();
  return h('div.shell', h('form.tools', { onsubmit: submit }, names.length > 1 && container, command, again, state), place);
}
