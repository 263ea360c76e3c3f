//! The default roles and bindings.
//!
//! `bootstrap.txt` lists the roles of upstream's bootstrap policy; the bindings are derived from them here.
//!
//! Unlike upstream, nodes may read all Services, EndpointSlices, Nodes, Namespaces and NetworkPolicies, because an
//! agent's kube-proxy and NetworkPolicy enforcement use the node's identity. The node controller may read Leases from
//! v1.36, a release before upstream's, since existing clusters have that rule. The ResourceClaim controller may read
//! ResourceClaimTemplates, so that it can run under its own identity as well as under the shared one.

use isopod_api::release::{self, Gate, Release};
use isopod_api::view::View as _;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::rbac::{AggregationRule, ClusterRole, RoleBinding};
use isopod_api::{Value, json};

use super::GROUP;
use super::rule::Rule;

const TABLE: &str = include_str!("bootstrap.txt");
pub(super) const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const CONTROLLER_PREFIX: &str = "system:controller:";
/// The union of all controller roles, for a controller manager that runs under one identity.
const ALL_CONTROLLERS: &str = "isopod:controllers";
/// The group of node bootstrap tokens. It has kubeadm's name, so that kubeadm's tokens work.
const JOINING_NODES: &str = "system:bootstrappers:kubeadm:default-node-token";
const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];

/// The whole policy.
#[derive(Debug, Default)]
pub struct Policy {
    /// ClusterRoles.
    pub cluster_roles: Vec<Value>,
    /// ClusterRoleBindings.
    pub cluster_role_bindings: Vec<Value>,
    /// Roles, in `kube-system` and `kube-public`.
    pub roles: Vec<Value>,
    /// RoleBindings.
    pub role_bindings: Vec<Value>,
}

/// Builds the policy. It is a few hundred small objects, so it is not cached.
pub fn policy() -> Policy {
    let mut policy = Policy::default();
    for block in blocks() {
        let role = block.object();
        match block.namespace {
            "" => policy.cluster_roles.push(role),
            _ => policy.roles.push(role),
        }
    }
    policy.cluster_roles.push(all_controllers());
    let snapshot = policy.cluster_roles.clone();
    // Repeated, since `admin` aggregates `edit`, which aggregates `view`.
    for _ in 0..3 {
        let current = policy.cluster_roles.clone();
        for role in &mut policy.cluster_roles {
            if let Some(rules) = super::aggregate::aggregated_rules(role, &current) {
                ClusterRole::of_mut(role).set(ClusterRole::RULES, rules);
            }
        }
    }
    policy.cluster_role_bindings = cluster_role_bindings(&snapshot);
    policy.role_bindings = role_bindings();
    policy
}

/// The rules of a bootstrap ClusterRole, for callers that do not read stored roles, such as the Node authorizer.
pub fn rules_of(name: &str) -> Vec<Rule> {
    blocks()
        .find(|block| block.namespace.is_empty() && block.name == name)
        .map(|block| block.rules())
        .unwrap_or_default()
}

struct Block<'a> {
    namespace: &'a str,
    name: &'a str,
    marks: Vec<&'a str>,
    lines: Vec<&'a str>,
}

/// The roles of the selected release and gates.
fn blocks() -> impl Iterator<Item = Block<'static>> {
    let lines = release::lines(TABLE, Release::current()).map(str::trim);
    let mut blocks: Vec<Block<'static>> = Vec::new();
    let mut is_role_on = true;
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (line, is_on) = line.rsplit_once(" if=").map_or((line, true), |(line, gate)| {
            (line, Gate::named(gate).expect("the table names only known gates").is_on())
        });
        let head = line.strip_prefix("role ");
        is_role_on = if head.is_some() { is_on } else { is_role_on };
        match (head, blocks.last_mut()) {
            _ if !is_on || !is_role_on => {}
            (Some(head), _) => {
                let mut words = head.split_whitespace();
                let full = words.next().unwrap_or("");
                let (namespace, name) = match full.split_once('/') {
                    Some(("kube-system", name)) => ("kube-system", name),
                    Some(("kube-public", name)) => ("kube-public", name),
                    _ => ("", full),
                };
                blocks.push(Block { namespace, name, marks: words.collect(), lines: Vec::new() });
            }
            (None, Some(block)) => block.lines.push(line),
            (None, None) => {}
        }
    }
    blocks.into_iter()
}

impl Block<'_> {
    fn rules(&self) -> Vec<Rule> {
        self.lines.iter().map(|line| parse_rule(line)).collect()
    }

    fn object(&self) -> Value {
        let kind = if self.namespace.is_empty() { "ClusterRole" } else { "Role" };
        let mut role = ClusterRole::from_json(skeleton(kind, self.namespace, self.name));
        role.set(ClusterRole::RULES, json!(self.rules()));
        for mark in &self.marks {
            if let Some(sum) = mark.strip_prefix("sum=") {
                let label = format!("rbac.authorization.k8s.io/aggregate-to-{sum}");
                role.aggregation_rule_mut()
                    .set(AggregationRule::CLUSTER_ROLE_SELECTORS, json!([{"matchLabels": {label: "true"}}]));
            } else {
                let label = format!("rbac.authorization.k8s.io/aggregate-{mark}");
                role.metadata_mut().labels_mut().insert(&label, "true");
            }
        }
        role.into()
    }
}

fn parse_rule(line: &str) -> Rule {
    let words = |text: &str| -> Vec<String> { text.split_whitespace().map(str::to_owned).collect() };
    let verbs = |text: &str| -> Vec<String> {
        text.split_whitespace()
            .flat_map(|verb| match verb {
                "read" => READ.to_vec(),
                "write" => WRITE.to_vec(),
                "all" => [READ, WRITE].concat(),
                verb => vec![verb],
            })
            .map(str::to_owned)
            .collect()
    };
    if line == "events" {
        return parse_rule("create patch update : core events.k8s.io : events");
    }
    if let Some((granted, paths)) = line.split_once(" @ ") {
        return Rule { verbs: verbs(granted), non_resource_urls: words(paths), ..Rule::default() };
    }
    let mut parts = line.split(" : ");
    let mut next = || parts.next().unwrap_or("");
    let (granted, groups, resources, names) = (next(), next(), next(), next());
    let group = |group: &str| if group == "core" { String::new() } else { group.to_owned() };
    Rule {
        verbs: verbs(granted),
        api_groups: groups.split_whitespace().map(group).collect(),
        resources: words(resources),
        resource_names: words(names),
        non_resource_urls: Vec::new(),
    }
}

fn skeleton(kind: &str, namespace: &str, name: &str) -> Value {
    let mut object = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": kind,
        "metadata": {
            "name": name,
            "annotations": {AUTOUPDATE: "true"},
            "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        },
    });
    if !namespace.is_empty() {
        object.metadata_mut().set(ObjectMeta::NAMESPACE, namespace);
    }
    object
}

fn all_controllers() -> Value {
    let mut rules: Vec<Rule> = Vec::new();
    for rule in blocks().filter(|block| block.name.starts_with(CONTROLLER_PREFIX)).flat_map(|block| {
        // Namespaced permissions must not become cluster-wide.
        if block.namespace.is_empty() { block.rules() } else { Vec::new() }
    }) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    ClusterRole::from_json(skeleton("ClusterRole", "", ALL_CONTROLLERS))
        .with(ClusterRole::RULES, json!(rules))
        .into()
}

fn user(name: &str) -> Value {
    json!({"apiGroup": GROUP, "kind": "User", "name": name})
}

fn group(name: &str) -> Value {
    json!({"apiGroup": GROUP, "kind": "Group", "name": name})
}

fn account(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "name": name, "namespace": "kube-system"})
}

fn binding(namespace: &str, name: &str, role: &str, subjects: Vec<Value>) -> Value {
    let (kind, role_kind) =
        if namespace.is_empty() { ("ClusterRoleBinding", "ClusterRole") } else { ("RoleBinding", "Role") };
    let mut binding = RoleBinding::from_json(skeleton(kind, namespace, name));
    binding.set(RoleBinding::ROLE_REF, json!({"apiGroup": GROUP, "kind": role_kind, "name": role}));
    if !subjects.is_empty() {
        binding.set(RoleBinding::SUBJECTS, subjects);
    }
    binding.into()
}

fn cluster_role_bindings(roles: &[Value]) -> Vec<Value> {
    let manager = "system:kube-controller-manager";
    let scheduler = "system:kube-scheduler";
    let authenticated = || group("system:authenticated");
    let same = |name: &str, subjects| binding("", name, name, subjects);
    let mut bindings = vec![
        same("cluster-admin", vec![group("system:masters")]),
        same("system:monitoring", vec![group("system:monitoring")]),
        same("system:discovery", vec![authenticated()]),
        same("system:basic-user", vec![authenticated()]),
        same("system:public-info-viewer", vec![authenticated(), group("system:unauthenticated")]),
        same("system:node-proxier", vec![user("system:kube-proxy")]),
        same(manager, vec![user(manager)]),
        same("system:kube-dns", vec![account("kube-dns")]),
        same(scheduler, vec![user(scheduler)]),
        same("system:volume-scheduler", vec![user(scheduler)]),
        same("system:service-account-issuer-discovery", vec![group("system:serviceaccounts")]),
        // Kept without subjects, as in upstream: the Node authorizer replaces it.
        same("system:node", Vec::new()),
        same(ALL_CONTROLLERS, vec![user(manager)]),
        same("isopod:cluster-dns", vec![user("system:kube-dns")]),
        same("isopod:ingress", vec![user("isopod:ingress")]),
        // A joining node requests a client certificate, which is approved automatically.
        binding("", "isopod:node-bootstrapper", "system:node-bootstrapper", vec![group(JOINING_NODES)]),
        binding(
            "",
            "isopod:node-first-certificate",
            "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
            vec![group(JOINING_NODES)],
        ),
        // The kube-proxy of `isopod agent` acts as its node.
        binding("", "isopod:node-proxier", "system:node-proxier", vec![group("system:nodes")]),
        // Every node enforces network policies for its own pods.
        binding("", "isopod:network-policies", "isopod:network-policies", vec![group("system:nodes")]),
        same("isopod:upgrade", vec![group("system:nodes")]),
        same("isopod:registry-nodes", vec![group("system:nodes")]),
        same("isopod:acme", vec![user("isopod:acme")]),
        same("isopod:autoscaler-markers", vec![account("horizontal-pod-autoscaler")]),
        // A kubelet renews its own client certificate.
        binding(
            "",
            "isopod:node-certificate-rotation",
            "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
            vec![group("system:nodes")],
        ),
        binding(
            "",
            "isopod:kube-apiserver-kubelet-client",
            "system:kubelet-api-admin",
            vec![user("kube-apiserver-kubelet-client")],
        ),
        same("isopod:node-checkpoints", vec![user("kube-apiserver-kubelet-client")]),
    ];
    let names = roles.iter().map(|role| role.metadata().name());
    let bundles = names.clone().filter(|name| *name == "system:cluster-trust-bundle-discovery");
    bindings.extend(bundles.map(|name| same(name, vec![group("system:serviceaccounts")])));
    let controllers = names.filter_map(|name| Some((name, name.strip_prefix(CONTROLLER_PREFIX)?)));
    bindings.extend(controllers.map(|(role, controller)| same(role, vec![account(controller)])));
    bindings
}

fn role_bindings() -> Vec<Value> {
    let manager = "kube-controller-manager";
    let scheduler = "kube-scheduler";
    let component = |name: &str| vec![user(&format!("system:{name}")), account(name)];
    let locking = |name: &str| format!("system::leader-locking-{name}");
    let system = |name: &str, role: &str, subjects| binding("kube-system", name, role, subjects);
    let controller = |namespace: &str, name: &str| {
        let role = format!("{CONTROLLER_PREFIX}{name}");
        binding(namespace, &role, &role, vec![account(name)])
    };
    vec![
        controller("kube-public", "bootstrap-signer"),
        system(
            "system::extension-apiserver-authentication-reader",
            "extension-apiserver-authentication-reader",
            vec![user("system:kube-controller-manager"), user("system:kube-scheduler")],
        ),
        system(
            &locking(manager),
            &locking(manager),
            [component(manager), vec![account("leader-election-controller")]].concat(),
        ),
        system(&locking(scheduler), &locking(scheduler), component(scheduler)),
        controller("kube-system", "bootstrap-signer"),
        controller("kube-system", "cloud-provider"),
        controller("kube-system", "token-cleaner"),
        system(
            "isopod:node-settings",
            "isopod:node-settings",
            vec![group("system:nodes"), group(JOINING_NODES)],
        ),
        system("isopod:address-pool", "isopod:address-pool", vec![account("service-controller")]),
        system("isopod:upgrade", "isopod:upgrade", vec![group("system:nodes")]),
        // It publishes itself as the Service `kube-dns`.
        system("isopod:cluster-dns", "isopod:cluster-dns", vec![user("system:kube-dns")]),
        system("isopod:dns-rules", "isopod:dns-rules", vec![user("system:kube-dns"), group("system:nodes")]),
        system("isopod:ingress", "isopod:ingress", vec![user("isopod:ingress")]),
        system("isopod:acme", "isopod:acme", vec![user("isopod:acme")]),
        system(
            "isopod:acme-challenges",
            "isopod:acme-challenges",
            vec![group("system:nodes"), user("isopod:ingress")],
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rbac::reconcile::{BindingPlan, reconcile_binding, reconcile_role};
    use crate::rbac::{RbacDecision, RbacIndex, Request, escalation};
    use isopod_api::identity::UserInfo;

    fn find<'a>(list: &'a [Value], name: &str) -> &'a Value {
        list.iter()
            .find(|item| item["metadata"]["name"] == name)
            .unwrap_or_else(|| panic!("{name} is missing"))
    }

    #[test]
    fn admin_edit_and_view_hold_their_aggregated_rules() {
        let policy = policy();
        let held = |name: &str| Rule::of_role(find(&policy.cluster_roles, name).view());
        let covers = |held: &[Rule], other: &str| {
            let wanted = rules_of(other);
            assert!(!wanted.is_empty(), "{other}");
            escalation::missing(held, &wanted).is_empty()
        };
        assert!(covers(&held("admin"), "system:aggregate-to-view"));
        assert!(covers(&held("admin"), "system:aggregate-to-admin"));
        assert!(covers(&held("edit"), "system:aggregate-to-view"));
        assert!(!covers(&held("edit"), "system:aggregate-to-admin"));
        assert!(!covers(&held("view"), "system:aggregate-to-edit"));
    }

    #[test]
    fn bootstrap_bindings_reference_existing_roles_and_grant_access() {
        let policy = policy();
        let mut index = RbacIndex::new();
        let name = |object: &Value| object["metadata"]["name"].as_str().unwrap_or("").to_owned();
        for role in &policy.cluster_roles {
            index.set_cluster_role(&name(role), Some(role.view()));
        }
        for binding in &policy.cluster_role_bindings {
            index.set_cluster_role_binding(&name(binding), Some(binding.view()));
            find(&policy.cluster_roles, binding["roleRef"]["name"].as_str().unwrap_or(""));
        }
        for binding in &policy.role_bindings {
            find(&policy.roles, binding["roleRef"]["name"].as_str().unwrap_or(""));
        }
        let can = |user: UserInfo, verb, group, resource| {
            let request = Request { verb, group, resource, is_resource: true, ..Request::default() };
            matches!(index.authorize(&user, &request), RbacDecision::Allowed(_))
        };
        let named = |name: &str| UserInfo { name: name.into(), ..Default::default() };
        assert!(can(UserInfo::authenticated("root", &["system:masters"]), "delete", "apps", "deployments"));
        assert!(can(named("system:kube-scheduler"), "list", "", "nodes"));
        assert!(!can(named("system:kube-scheduler"), "get", "", "secrets"));
        assert!(can(named("system:kube-controller-manager"), "update", "apps", "deployments"));
        assert!(can(named("system:serviceaccount:kube-system:job-controller"), "create", "", "pods"));
        assert!(!can(named("system:serviceaccount:default:job-controller"), "create", "", "pods"));
        assert!(!can(UserInfo::anonymous(), "get", "", "pods"));
        let open = |path| {
            let request = Request { verb: "get", path, ..Request::default() };
            matches!(index.authorize(&UserInfo::anonymous(), &request), RbacDecision::Allowed(_))
        };
        assert!(open("/healthz") && open("/version") && !open("/metrics") && !open("/api"));
    }

    /// Permissions of upstream's policy that are easy to get wrong: role, verb, group, resource, and whether it is
    /// granted.
    #[test]
    fn bootstrap_role_permissions_match_upstream() {
        for (role, verb, group, resource, granted) in [
            ("system:node", "get", "", "serviceaccounts", true),
            ("system:node", "deletecollection", "resource.k8s.io", "resourceslices", true),
            ("system:node", "create", "resource.k8s.io", "resourceslices", false),
            ("system:node", "delete", "resource.k8s.io", "resourceslices", false),
            ("system:controller:node-controller", "watch", "coordination.k8s.io", "leases", true),
            ("system:controller:node-controller", "update", "coordination.k8s.io", "leases", false),
            ("system:controller:namespace-controller", "deletecollection", "x.example.com", "things", true),
            ("system:controller:namespace-controller", "create", "", "events", false),
            ("system:aggregate-to-edit", "create", "", "endpoints", false),
            ("system:aggregate-to-edit", "update", "coordination.k8s.io", "leases", true),
            ("system:aggregate-to-view", "get", "", "secrets", false),
            ("system:aggregate-to-view", "list", "events.k8s.io", "events", true),
            ("system:aggregate-to-edit", "create", "events.k8s.io", "events", true),
            ("system:kube-scheduler", "create", "coordination.k8s.io", "leasecandidates", true),
            ("system:kube-scheduler", "delete", "", "pods", true),
            ("system:kube-scheduler", "create", "resource.k8s.io", "resourceclaims", true),
        ] {
            let request = Request { verb, group, resource, is_resource: true, ..Request::default() };
            let allowed = rules_of(role).iter().any(|rule| rule.allows(&request));
            assert_eq!(allowed, granted, "{role}: {verb} {resource}");
        }
        let sub = |role: &str, verb, group, resource, subresource| {
            let request =
                Request { verb, group, resource, subresource, is_resource: true, ..Request::default() };
            rules_of(role).iter().any(|rule| rule.allows(&request))
        };
        assert!(sub("system:kube-scheduler", "watch", "resource.k8s.io", "resourceclaims", "status"));
        assert!(sub("system:kube-scheduler", "update", "", "pods", "finalizers"));
        assert!(!sub("system:kube-scheduler", "patch", "", "pods", "finalizers"));
        assert!(sub("system:monitoring", "get", "", "nodes", "metrics"));
        assert!(sub("system:kubelet-api-admin", "create", "", "nodes", "configz"));
        for path in ["/.well-known/openid-configuration", "/openid/v1/jwks", "/openid/v1/jwks/"] {
            let request = Request { verb: "get", path, ..Request::default() };
            let role = "system:service-account-issuer-discovery";
            assert!(rules_of(role).iter().any(|rule| rule.allows(&request)), "{path}");
        }
    }

    #[test]
    fn roles_and_rules_follow_the_release_and_its_gates() {
        isopod_testkit::own_process!();
        let granted = |role: &str, verb, group, resource| {
            let request = Request { verb, group, resource, is_resource: true, ..Request::default() };
            let in_release = |release| {
                release::Selection::of(release).apply();
                rules_of(role).iter().any(|rule| rule.allows(&request))
            };
            Release::served().map(in_release).collect::<Vec<_>>()
        };
        assert_eq!(granted("system:node", "create", "events.k8s.io", "events"), [false, true, true, true]);
        let taints = "system:controller:device-taint-eviction-controller";
        assert_eq!(granted(taints, "delete", "", "pods"), [false, false, true, true]);
        assert_eq!(
            granted(taints, "list", "resource.k8s.io", "devicetaintrules"),
            [false, false, false, true]
        );
        // The rules of a role that is off do not go to the one before it.
        let before = "system:controller:deployment-controller";
        assert_eq!(granted(before, "delete", "", "pods"), [false; 4]);
        find(&policy().cluster_role_bindings, "system:cluster-trust-bundle-discovery");
    }

    #[test]
    fn role_reconciliation_keeps_added_rules_and_labels() {
        let policy = policy();
        let expected = find(&policy.cluster_roles, "system:node-problem-detector");
        assert_eq!(reconcile_role(expected.view(), expected.view()), None);
        let mut changed = expected.clone();
        changed["rules"] = json!([{"verbs": ["get"], "apiGroups": ["x"], "resources": ["y"]}]);
        changed["metadata"]["labels"] = json!({"mine": "1"});
        let reconciled = reconcile_role(changed.view(), expected.view()).expect("rules were missing");
        assert!(
            escalation::missing(&Rule::of_role(reconciled.view()), &Rule::of_role(expected.view()))
                .is_empty()
        );
        assert_eq!(reconciled["rules"][0], changed["rules"][0]);
        assert_eq!(reconciled["metadata"]["labels"]["mine"], "1");
        changed["metadata"]["annotations"][AUTOUPDATE] = json!("false");
        assert_eq!(reconcile_role(changed.view(), expected.view()), None);
    }

    #[test]
    fn aggregation_rules_are_repaired() {
        let policy = policy();
        let own = json!({"matchLabels": {"mine": "true"}});
        let repaired = |name: &str| {
            let expected = find(&policy.cluster_roles, name);
            assert_eq!(reconcile_role(expected.view(), expected.view()), None);
            let mut changed = expected.clone();
            changed["aggregationRule"] = json!({"clusterRoleSelectors": [own]});
            reconcile_role(changed.view(), expected.view()).expect("a difference")["aggregationRule"].clone()
        };
        let default = json!({"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
        assert_eq!(repaired("view"), json!({"clusterRoleSelectors": [own, default]}));
        assert_eq!(repaired("system:discovery"), Value::Null);
    }

    #[test]
    fn bindings_regain_subjects_and_are_recreated_for_another_role_ref() {
        let policy = policy();
        let expected = find(&policy.cluster_role_bindings, "system:kube-scheduler");
        assert_eq!(reconcile_binding(expected.view(), expected.view()), BindingPlan::Keep);
        let mut changed = expected.clone();
        changed["subjects"] = json!([user("jane")]);
        let BindingPlan::Update(reconciled) = reconcile_binding(changed.view(), expected.view()) else {
            panic!("update")
        };
        assert_eq!(reconciled["subjects"], json!([user("jane"), user("system:kube-scheduler")]));
        changed["roleRef"]["name"] = json!("view");
        assert_eq!(reconcile_binding(changed.view(), expected.view()), BindingPlan::Recreate);
    }
}
