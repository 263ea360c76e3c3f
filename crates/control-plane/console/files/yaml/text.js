// Objects as YAML that people edit, and back.

import { CORE_SCHEMA, dump, load } from '../vendor/js-yaml.mjs';

/** Fields in the order in which people look for them. */
const FIRST = ['apiVersion', 'kind', 'metadata', 'spec', 'data', 'status'];

/** What `kubectl apply` remembers: the object once more. */
export const LAST_APPLIED = 'kubectl.kubernetes.io/last-applied-configuration';

/** An object without what machines keep about it: who has set which field, and what was applied last. */
export function plain(object) {
  const { managedFields, ...metadata } = structuredClone(object.metadata ?? {});
  delete metadata.annotations?.[LAST_APPLIED];
  if (Object.keys(metadata.annotations ?? {}).length === 0) delete metadata.annotations;
  return { ...object, metadata };
}

export function write(object) {
  const rank = (name) => (FIRST.indexOf(name) + FIRST.length + 1) % (FIRST.length + 1);
  const names = Object.keys(object).sort((a, b) => rank(a) - rank(b));
  const ordered = Object.fromEntries(names.map((name) => [name, object[name]]));
  return dump(ordered, { lineWidth: -1, noRefs: true, schema: CORE_SCHEMA });
}

/** Reads YAML or JSON; what is wrong is said with its line. */
export function read(text) {
  try {
    return load(text, { schema: CORE_SCHEMA });
  } catch (error) {
    const line = error.mark ? `Line ${error.mark.line + 1}: ` : '';
    throw new Error(`${line}${error.reason ?? error.message}`, { cause: error });
  }
}
