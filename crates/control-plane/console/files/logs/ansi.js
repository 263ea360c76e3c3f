// Reads the colours and text attributes of log lines (`CSI … m`), and drops all other escape sequences.

const PLAIN = Object.freeze({ fg: '', bg: '' });

/** An escape sequence; captures the parameters of one that sets the style. */
const SEQUENCE = /\x1b(?:\[([\d;:]*)m|\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])/;

const FLAGS = { 1: 'bold', 2: 'dim', 3: 'italic', 4: 'underline', 7: 'inverse', 9: 'strike' };
const ENDS = { 22: ['bold', 'dim'], 23: ['italic'], 24: ['underline'], 27: ['inverse'], 29: ['strike'] };

/** One of 256 colours: the stylesheet defines the first 16, for light and dark. */
function indexed(number) {
  if (number < 16) return `var(--ansi-${number})`;
  if (number >= 232) return `rgb(${Array(3).fill(8 + (number - 232) * 10).join(' ')})`;
  const parts = [36, 6, 1].map((size) => Math.floor((number - 16) / size) % 6).map((part) => (part ? 55 + part * 40 : 0));
  return `rgb(${parts.join(' ')})`;
}

/** The colour behind 38 or 48, and how many parameters it took. */
function extended(parts, at) {
  const rest = parts[at].length > 1 ? parts[at].slice(1) : parts.slice(at + 1).map(([number]) => number);
  const taken = (count) => (parts[at].length > 1 ? 0 : count);
  if (rest[0] === 5) return [indexed(Math.min(255, rest[1] ?? 0)), taken(2)];
  // With colons a space of colours may stand before the parts.
  const rgb = parts[at].length > 5 ? rest.slice(2, 5) : rest.slice(1, 4);
  return [`rgb(${[0, 1, 2].map((part) => Math.min(255, rgb[part] ?? 0)).join(' ')})`, taken(4)];
}

/** The style after a list of parameters. */
function restyled(style, parts) {
  const next = { ...style };
  for (let at = 0; at < parts.length; at += 1) {
    const code = parts[at][0] ?? 0;
    const base = code % 10;
    if (code === 0) {
      Object.keys(next).forEach((name) => delete next[name]);
      Object.assign(next, PLAIN);
    } else if (code in FLAGS) next[FLAGS[code]] = true;
    else if (code in ENDS) ENDS[code].forEach((name) => delete next[name]);
    else if (code === 38 || code === 48) {
      const [colour, taken] = extended(parts, at);
      next[code === 38 ? 'fg' : 'bg'] = colour;
      at += taken;
    } else if (code === 39) next.fg = '';
    else if (code === 49) next.bg = '';
    else if (code >= 30 && code <= 37) next.fg = indexed(base);
    else if (code >= 40 && code <= 47) next.bg = indexed(base);
    else if (code >= 90 && code <= 97) next.fg = indexed(base + 8);
    else if (code >= 100 && code <= 107) next.bg = indexed(base + 8);
  }
  return next;
}

/** The style of one container's output, which lasts from line to line. */
export class Colours {
  #style = PLAIN;

  /** A line as `{ text, runs }`, where a run is `{ text, style }`. */
  read(line) {
    let runs = [];
    // Texts and captures alternate.
    line.replace(/\r+$/, '').split(SEQUENCE).forEach((part, at) => {
      if (at % 2 === 1) {
        if (part !== undefined) this.#style = restyled(this.#style, part.split(';').map((numbers) => numbers.split(':').map(Number)));
        return;
      }
      // A progress bar overwrites its line after a carriage return.
      const start = part.lastIndexOf('\r') + 1;
      if (start > 0) runs = [];
      if (start < part.length) runs.push({ text: part.slice(start), style: this.#style });
    });
    return { text: runs.map(({ text }) => text).join(''), runs };
  }
}
