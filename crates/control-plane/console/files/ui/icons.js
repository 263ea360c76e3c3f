// The few signs that the console uses, drawn with one line each.

import { svg } from './dom.js';

const PATHS = {
  overview: 'M3 3h6v8H3zM11 3h6v5h-6zM11 11h6v6h-6zM3 14h6v3H3z',
  workloads: 'M10 2.5l8 4-8 4-8-4zM2 10.5l8 4 8-4M2 14l8 4 8-4',
  pods: 'M10 2l7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8',
  nodes: 'M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.01M6 14h.01',
  services: 'M3 10a2 2 0 1 0 4 0 2 2 0 1 0-4 0M13 5a2 2 0 1 0 4 0 2 2 0 1 0-4 0M13 15a2 2 0 1 0 4 0 2 2 0 1 0-4 0M6.8 9l6.4-3.2M6.8 11l6.4 3.2',
  events: 'M10 3a5 5 0 0 0-5 5c0 5-2 6-2 6h14s-2-1-2-6a5 5 0 0 0-5-5M8.3 17a1.8 1.8 0 0 0 3.4 0',
  resources: 'M3 5h14M3 10h14M3 15h14',
  access: 'M9 7a4 4 0 1 0 8 0 4 4 0 1 0-8 0M10.2 9.8L3 17M5.5 14.5l2 2',
  ingresses: 'M2.5 10a7.5 7.5 0 1 0 15 0 7.5 7.5 0 1 0-15 0M2.5 10h15M10 2.5c-4 4-4 11 0 15 4-4 4-11 0-15',
  gateways: 'M2 10h5c3 0 3-5 6-5h5M7 10c3 0 3 5 6 5h5M15.5 2.5L18 5l-2.5 2.5M15.5 12.5L18 15l-2.5 2.5',
  configuration: 'M3 6h7M14 6h3M3 14h3M10 14h7M10 6a2 2 0 1 0 4 0 2 2 0 1 0-4 0M6 14a2 2 0 1 0 4 0 2 2 0 1 0-4 0',
  backups: 'M3 4h14v3H3zM4 7v9h12V7M8 10.5h4',
  storage: 'M4 5a6 2.5 0 1 0 12 0A6 2.5 0 1 0 4 5v10a6 2.5 0 0 0 12 0V5M4 10a6 2.5 0 0 0 12 0',
  custom: 'M3 3h6v6H3zM3 11h6v6H3zM11 11h6v6h-6zM14 3v6M11 6h6',
  namespaces: 'M2.5 4.5h5l2 2h8v9.5h-15z',
  search: 'M3 8.5a5.5 5.5 0 1 0 11 0 5.5 5.5 0 1 0-11 0M12.5 12.5L17 17',
  menu: 'M3 5h14M3 10h14M3 15h14',
  close: 'M5 5l10 10M15 5L5 15',
  leave: 'M8 3H4v14h4M12 6l4 4-4 4M16 10H8',
};

/** A sign beside a word; whoever cannot see it misses nothing. */
export function icon(name) {
  const path = svg('path', { d: PATHS[name] });
  return svg('svg', { class: 'icon', viewBox: '0 0 20 20', 'aria-hidden': 'true' }, path);
}
