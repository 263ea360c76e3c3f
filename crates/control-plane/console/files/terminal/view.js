// A terminal on the page: xterm.js, sized to the space it has, with the keys that a phone's keyboard lacks.

import { h } from '../ui/dom.js';
import { library } from '../ui/library.js';

/** Lines above the screen that can be scrolled back to. */
const SCROLLBACK = 5000;

/** Dark in both colour schemes, because programs choose their colours for that. */
const THEME = {
  background: '#10151a', foreground: '#dfe5ea', cursor: '#9fd3e6', cursorAccent: '#10151a', selectionBackground: '#2f5566',
  black: '#2a323a', red: '#f07a70', green: '#73c991', yellow: '#e2b45c', blue: '#6fa8f0', magenta: '#c792ea', cyan: '#62c4d0', white: '#c3ccd4',
  brightBlack: '#7c8994', brightRed: '#ff9c92', brightGreen: '#97e5b0', brightYellow: '#f7d184', brightBlue: '#9cc6ff',
  brightMagenta: '#e0b8fb', brightCyan: '#93e3ec', brightWhite: '#ffffff',
};

/** What a character sends while Ctrl is held. */
const withControl = (text) => (/^[ @-_a-z]$/.test(text) ? String.fromCharCode(text.charCodeAt(0) % 32) : text);

/** Copying, pasting and leaving the terminal; returns whether the key goes to the program. */
function shortcut(xterm, event) {
  const { type, key, code, ctrlKey, shiftKey } = event;
  if (shiftKey && key === 'F6') {
    xterm.blur();
    return false;
  }
  if (!ctrlKey || !shiftKey) return true;
  if (code === 'KeyC' && type === 'keydown') {
    event.preventDefault();
    navigator.clipboard?.writeText(xterm.getSelection());
  }
  return code !== 'KeyC' && code !== 'KeyV';
}

/** A terminal that lasts until `signal`. `send` gets what is typed, `resized` columns and rows. */
export async function terminalView({ send, resized }, signal) {
  const { FitAddon, Terminal } = await library('xterm');
  signal.throwIfAborted();
  const fontFamily = getComputedStyle(document.documentElement).getPropertyValue('--mono');
  const xterm = new Terminal({ fontFamily, fontSize: 13, lineHeight: 1.15, scrollback: SCROLLBACK, theme: THEME, minimumContrastRatio: 3 });
  const fit = new FitAddon();
  xterm.loadAddon(fit);
  xterm.attachCustomKeyEventHandler((event) => shortcut(xterm, event));
  xterm.onResize(({ cols, rows }) => resized(cols, rows));

  const key = (title, attributes, press) => h('button', { type: 'button', ...attributes, onclick: () => { press(); xterm.focus(); } }, title);
  const control = key('Ctrl', { 'aria-pressed': 'false' }, () => hold(!isHeld()));
  const isHeld = () => control.getAttribute('aria-pressed') === 'true';
  const hold = (on) => control.setAttribute('aria-pressed', on);
  const arrow = (title, name, letter) =>
    key(title, { 'aria-label': name }, () => xterm.input(`\x1b${xterm.modes.applicationCursorKeysMode ? 'O' : '['}${letter}`));
  const keys = h('div.keys', control, key('Esc', {}, () => xterm.input('\x1b')), key('Tab', {}, () => xterm.input('\t')),
    arrow('←', 'Left', 'D'), arrow('↑', 'Up', 'A'), arrow('↓', 'Down', 'B'), arrow('→', 'Right', 'C'));
  xterm.onData((text) => {
    send(isHeld() ? withControl(text) : text);
    hold(false);
  });

  // xterm.js measures its font when it opens, so it has to be on the page by then.
  const screen = h('div');
  const observer = new ResizeObserver(() => {
    if (!screen.clientHeight) return;
    if (!xterm.element) {
      xterm.open(screen);
      xterm.focus();
    }
    fit.fit();
  });
  observer.observe(screen);
  signal.addEventListener('abort', () => {
    observer.disconnect();
    xterm.dispose();
  });
  return {
    element: h('div.terminal-place', h('div.screen', screen), keys),
    size: () => [xterm.cols, xterm.rows],
    write: (bytes) => xterm.write(bytes),
  };
}
