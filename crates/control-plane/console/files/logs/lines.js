// Shows log lines of one or more containers in the order of their times, with colours and search matches.

import { h, put } from '../ui/dom.js';

/** Lines that are kept. */
const KEPT = 20_000;
/** Lines of one element, which the browser lays out only while it is visible. */
const BLOCK = 200;
/** Milliseconds for which new lines are collected before they are shown. */
const COLLECT = 60;

const FLAGS = ['bold', 'dim', 'italic', 'underline', 'strike'];

function styled(content, style) {
  const [fg, bg] = style.inverse ? ['', style.fg || 'var(--text)'] : [style.fg, style.bg];
  const names = FLAGS.filter((flag) => style[flag]);
  if (bg) names.push('filled');
  else if (fg) names.push(fg.startsWith('rgb') ? 'exact' : 'coloured');
  if (names.length === 0) return content;
  const element = h(['span', ...names].join('.'), content);
  if (fg || bg) element.style.setProperty(bg ? '--bg' : '--fg', bg || fg);
  return element;
}

/** The runs of a line as nodes. A match may span several runs. */
function content({ runs, text }, pattern) {
  const matches = pattern ? [...text.matchAll(pattern)].map((match) => [match.index, match.index + match[0].length]) : [];
  let end = 0;
  return runs.map((run) => {
    const parts = [];
    let at = end;
    end += run.text.length;
    for (const [from, to] of matches) {
      if (to <= at || from >= end) continue;
      parts.push(text.slice(at, Math.max(at, from)), h('mark', text.slice(Math.max(at, from), Math.min(to, end))));
      at = Math.min(to, end);
    }
    return styled([...parts, text.slice(at, end)], run.style);
  });
}

/** A line is `{ time, stamp, text, runs, source }`; `source` is `{ name, colour }` if there can be several. */
export class Lines {
  element = h('div.log', { tabindex: 0, role: 'log', 'aria-label': 'Log' });
  all = [];
  #pending = [];
  #timer = 0;
  #pattern;
  #onlyMatches = true;
  #current;
  #changed;

  /** `changed` is called when other lines are shown. */
  constructor(changed) {
    this.#changed = changed;
  }

  get isEmpty() {
    return this.all.length + this.#pending.length === 0;
  }

  /** The lines that contain the search text. */
  get matches() {
    return this.all.filter((line) => line.isMatch);
  }

  add(lines) {
    for (const line of lines) this.#pending.push(line);
    // Timers of hidden tabs are slow.
    if (this.#pending.length > KEPT) this.#flush();
    else this.#timer ||= setTimeout(() => this.#flush(), COLLECT);
  }

  clear() {
    this.all = [];
    this.#pending = [];
    put(this.element);
  }

  /** Marks a text, ignoring case, and optionally hides the lines without it. */
  find(text, onlyMatches) {
    this.#pattern = text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'), 'gi') : undefined;
    this.#onlyMatches = onlyMatches;
    put(this.element);
    this.all.forEach((line) => this.#show(line));
    if (this.#current?.isMatch && this.#current.element) this.#select(this.#current);
    else this.element.scrollTop = this.element.scrollHeight;
    this.#changed();
  }

  /** Scrolls to the next match (1) or the previous one (-1). */
  step(direction) {
    const { matches } = this;
    const at = matches.indexOf(this.#current);
    if (matches.length > 0) this.#select(matches.at(at < 0 ? Math.min(direction, 0) : (at + direction) % matches.length));
  }

  #select(line) {
    this.#current?.element?.classList.remove('current');
    this.#current = line;
    line.element.classList.add('current');
    line.element.scrollIntoView({ block: 'center' });
  }

  #flush() {
    clearTimeout(this.#timer);
    this.#timer = 0;
    if (this.#pending.length === 0) return;
    const { scrollTop, clientHeight, scrollHeight } = this.element;
    const earliest = this.#pending.reduce((time, line) => (line.time < time ? line.time : time), this.#pending[0].time);
    // Lines that are newer than one that has just arrived are shown again, after it.
    const later = this.all.splice(this.all.findLastIndex(({ time }) => time <= earliest) + 1);
    later.forEach((line) => this.#hide(line));
    const merged = later.concat(this.#pending.splice(0)).sort((a, b) => (a.time > b.time) - (a.time < b.time)).slice(-KEPT);
    this.all.splice(0, this.all.length + merged.length - KEPT).forEach((line) => this.#hide(line));
    for (const line of merged) {
      this.all.push(line);
      this.#show(line);
    }
    if (scrollTop + clientHeight >= scrollHeight - 8) this.element.scrollTop = this.element.scrollHeight;
    this.#changed();
  }

  #hide(line) {
    const block = line.element?.parentElement;
    line.element?.remove();
    line.element = undefined;
    if (block?.childElementCount === 0) block.remove();
  }

  #show(line) {
    line.isMatch = Boolean(this.#pattern) && line.text.search(this.#pattern) >= 0;
    line.element = undefined;
    if (this.#pattern && this.#onlyMatches && !line.isMatch) return;
    let block = this.element.lastElementChild;
    if (!block || block.childElementCount >= BLOCK) block = this.element.appendChild(h('div.block'));
    const source = line.source && h('span.source', `${line.source.name} `);
    source?.style.setProperty('--fg', line.source.colour);
    line.element = h('div', h('time', `${line.stamp} `), source, line.text ? content(line, line.isMatch && this.#pattern) : ' ');
    block.append(line.element);
  }
}
