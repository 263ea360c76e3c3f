// Which page an address is.

import { access } from './access.js';
import { backups } from './backups.js';
import { list } from './list.js';
import { object } from './object.js';
import { overview } from './overview.js';
import { custom, resources } from './resources.js';

/** The content of the page at an address; what it follows ends with `signal`. */
export function page([first = '', ...rest], signal) {
  const pages = { '': overview, list, show: object, resources, custom, access, backups };
  const found = pages[first];
  if (!found) throw new Error('There is no such page.');
  return found(rest, signal);
}
