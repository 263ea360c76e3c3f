// Maps between positions in YAML text and paths of fields.

const WRAPPERS = new Set(['Stream', 'Document', 'Item', 'Tagged', 'Anchored']);
const VALUES = new Set(['BlockMapping', 'FlowMapping', 'BlockSequence', 'FlowSequence', 'Literal', 'QuotedLiteral', 'BlockLiteral', 'Alias']);

/** The value in a node of the syntax tree. */
function valueIn(node) {
  for (let inner = node.firstChild; inner; inner = inner.nextSibling) {
    if (VALUES.has(inner.name)) return inner;
    if (WRAPPERS.has(inner.name)) return valueIn(inner);
  }
  return undefined;
}

const unquoted = (name) => name.replace(/^(["'])(.*)\1$/, '$2');

/** The range of a problem, within one line. A field that the text lacks is blamed on its nearest parent. */
export function rangeOf(tree, text, { path, isKey }) {
  const nameOf = (key) => key && unquoted(text.slice(key.from, key.to));
  let value = valueIn(tree.topNode);
  let key = value;
  for (const step of path) {
    const entry = value?.name.endsWith('Sequence') ? value.getChildren('Item')[step]
      : value?.getChildren('Pair').find((pair) => nameOf(pair.getChild('Key')) === String(step));
    value = entry && valueIn(entry);
    if (!entry) break;
    key = entry.getChild('Key') ?? entry;
  }
  const { from: start, to } = (!isKey && value?.name.endsWith('Literal') ? value : key) ?? { from: 0, to: 0 };
  // A block begins with the space before it.
  const from = start + Math.max(0, text.slice(start, to).search(/\S/));
  const end = text.indexOf('\n', from);
  return { from, to: end < 0 ? to : Math.min(to, end) };
}

/**
 * The path of the map that the end of a text is in; every index is 0. It goes by indentation, since a line that is being
 * typed does not parse.
 */
export function pathAt(text) {
  const lines = text.split('\n');
  const path = [];
  let column = Infinity;
  for (const [at, line] of lines.reverse().entries()) {
    const [, lead, rest] = /^((?: |- )*)(.*)/.exec(line);
    if (at > 0 && (rest === '' || rest.startsWith('#'))) continue;
    if (at > 0 && lead.length < column) path.unshift(unquoted(rest.replace(/:(\s.*)?$/, '')));
    column = Math.min(column, lead.length);
    // A list may be indented as far as its key, so a dash counts as half a column more.
    for (let dash = lead.length - 1; dash >= 0; dash -= 1) {
      if (lead[dash] !== '-' || dash + 0.5 >= column) continue;
      path.unshift(0);
      column = dash + 0.5;
    }
  }
  return path;
}
