// The menu: its entries, and the resources that each entry shows as tabs.

import { to } from './router.js';

const GATEWAY = 'gateway.networking.k8s.io';

const lists = (title, icon, ...ids) => ({ title, icon, ids, href: to('list', ids[0]) });
const page = (title, icon, name) => ({ title, icon, ids: [], name, href: name ? to(name) : to() });

/** Entries in groups. */
export const MENU = [
  [
    page('Overview', 'overview', ''),
    lists('Workloads', 'workloads', 'deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'jobs.batch', 'cronjobs.batch', 'replicasets.apps'),
    lists('Pods', 'pods', 'pods'),
  ],
  [
    lists('Services', 'services', 'services', 'endpointslices.discovery.k8s.io', 'networkpolicies.networking.k8s.io'),
    lists('Ingresses', 'ingresses', 'ingresses.networking.k8s.io', 'ingressclasses.networking.k8s.io'),
    lists('Gateways', 'gateways', ...['gateways', 'httproutes', 'grpcroutes', 'tlsroutes', 'tcproutes', 'udproutes', 'gatewayclasses'].map((name) => `${name}.${GATEWAY}`)),
  ],
  [
    lists('Configuration', 'configuration', 'configmaps', 'secrets', 'serviceaccounts', 'horizontalpodautoscalers.autoscaling', 'poddisruptionbudgets.policy', 'resourcequotas', 'limitranges'),
    lists('Storage', 'storage', 'persistentvolumeclaims', 'persistentvolumes', 'storageclasses.storage.k8s.io', 'volumesnapshots.snapshot.storage.k8s.io'),
    page('Volumes and backups', 'backups', 'backups'),
    page('Custom resources', 'custom', 'custom'),
  ],
  [
    lists('Nodes', 'nodes', 'nodes'),
    lists('Namespaces', 'namespaces', 'namespaces'),
    lists('Events', 'events', 'events'),
    page('All resources', 'resources', 'resources'),
    page('Access', 'access', 'access'),
  ],
];

/** The entry that has a resource among its tabs. */
export const entryWith = (id) => MENU.flat().find(({ ids }) => ids.includes(id));

/** The entry that the parts of an address belong to. */
export const entryAt = ([first = '', id]) => MENU.flat().find(({ name }) => name === first) ?? entryWith(id);
