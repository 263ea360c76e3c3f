# Endpoints are created just after their Service is deleted. The controller deletes them before its cache shows them,
# and that request fails. It must try again.
setup: {nodes: 1}
steps:
- wait: 5s
- fault: {staleCache: {of: controller-manager-0, resource: endpoints, lasts: 10s}}
- fault: {requests: {of: controller-manager-0, matching: {resource: endpoints, verb: create}, count: 1, effect: {delayRequest: 3s}}}
- fault: {requests: {of: controller-manager-0, matching: {resource: endpoints, verb: delete}, count: 1, effect: error}}
- do: {create: {kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}}
- wait: 1s
- do: {delete: {target: {kind: Service, name: web}}}
- wait: 5s
- expect: {of: {kind: Endpoints, name: web}, count: 0, within: 30s}
