// Addresses of pages. They stand behind the `#`, which browsers keep to themselves.

/** The address of a page. */
export const to = (...parts) => `#/${parts.map((part) => encodeURIComponent(part)).join('/')}`;

/** The address of an object; `tab` is a part of its page. */
export const toObject = (id, namespace, name, tab = '') =>
  to(...['show', id, namespace || '-', name, tab].filter((part) => part !== ''));

/** The parts of the address that is open. */
export function here() {
  return location.hash.replace(/^#\/?/, '').split('/').filter(Boolean).map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
}

/** Goes to an address without a way back to this one. */
export function replace(address) {
  history.replaceState(history.state, '', address);
  dispatchEvent(new HashChangeEvent('hashchange'));
}
