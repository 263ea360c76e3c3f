//! Matches requests against a webhook or policy by operation, resource, scope and selectors.
//!
//! As in upstream, rules are first matched against the requested resource. With `matchPolicy: Equivalent` they are then
//! matched against the other versions that serve the same objects, and the match determines the version in which the
//! webhook or policy receives the object.
//!
//! This module does no IO. [`Criteria::namespace`] reports whether the namespace's labels must be looked up.

use isopod_api::Value;
use isopod_api::selector::{self, LabelSelector, Labels};
use isopod_api::view::admissionregistration::{
    MatchPolicyType, MatchResources, MutatingWebhook, NamedRuleWithOperations, ScopeType,
};
use isopod_api::view::{Str, StringMap, View as _, meta};

use super::{Operation, Request, Target};

/// The match criteria of a webhook or policy.
#[derive(Debug, Clone, Default)]
pub struct Criteria {
    namespaces: LabelSelector,
    objects: LabelSelector,
    /// `None` if the absence of rules matches everything.
    rules: Option<Vec<Rule>>,
    excluded: Vec<Rule>,
    equivalent: bool,
}

/// Whether the namespace of a request matches a `namespaceSelector`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceMatch<'a> {
    /// It matches, or the object is cluster-scoped.
    Yes,
    /// It does not match.
    No,
    /// The result depends on the labels of this namespace; see [`Criteria::selects`].
    Depends(&'a str),
}

impl Criteria {
    /// The criteria of a webhook. Fails if a selector is invalid.
    pub fn of_webhook(webhook: &MutatingWebhook) -> Result<Criteria, selector::Error> {
        // Both kinds of webhook have these fields, and name their selectors as `MatchResources` does.
        let rules = Some(webhook.rules().iter().map(|rule| Rule::new(rule.cast())).collect());
        Ok(Criteria { rules, ..Criteria::selectors(webhook.cast())? })
    }

    /// The criteria of `MatchResources`: a policy's `matchConstraints`, or a binding's optional `matchResources`.
    /// Without rules, every resource matches.
    pub fn of_resources(resources: &MatchResources) -> Result<Criteria, selector::Error> {
        let rules: Vec<Rule> = resources.resource_rules().iter().map(Rule::new).collect();
        Ok(Criteria {
            rules: Some(rules).filter(|rules| !rules.is_empty()),
            excluded: resources.exclude_resource_rules().iter().map(Rule::new).collect(),
            ..Criteria::selectors(resources)?
        })
    }

    fn selectors(resources: &MatchResources) -> Result<Criteria, selector::Error> {
        let parse = |selector: &meta::LabelSelector| match selector.if_set() {
            None => Ok(LabelSelector::everything()),
            Some(selector) => LabelSelector::from_value(selector.json()),
        };
        Ok(Criteria {
            namespaces: parse(resources.namespace_selector())?,
            objects: parse(resources.object_selector())?,
            equivalent: resources.match_policy() == MatchPolicyType::Equivalent,
            ..Criteria::default()
        })
    }

    /// The version in which the object must be presented, if the rules and the `objectSelector` match the request. The
    /// namespace is checked separately.
    pub fn target<'a>(&self, request: &Request<'a>) -> Option<Target<'a>> {
        let excluded = || self.first(&self.excluded, request).is_some();
        let wanted = match &self.rules {
            None => Some(request.asked),
            Some(rules) => self.first(rules, request),
        };
        wanted.filter(|_| self.selects_object(request) && !excluded())
    }

    /// The first version of the resource that a rule matches. The requested version is tried first.
    fn first<'a>(&self, rules: &[Rule], request: &Request<'a>) -> Option<Target<'a>> {
        if rules.iter().any(|rule| rule.matches(request, &request.asked)) {
            return Some(request.asked);
        }
        // Fast path: most requests match in no version.
        if !self.equivalent || !rules.iter().any(|rule| rule.concerns(request)) {
            return None;
        }
        let others = request.details.equivalents();
        rules.iter().find_map(|rule| others.iter().find(|other| rule.matches(request, other)).copied())
    }

    fn selects_object(&self, request: &Request<'_>) -> bool {
        let selected = |object: &Value| object.metadata().is_set() && self.objects.matches(&of(object));
        self.objects.is_everything() || selected(request.object) || selected(request.old)
    }

    /// Matches the request against the `namespaceSelector`. Cluster-scoped objects always match, and a Namespace is
    /// matched by its own labels.
    pub fn namespace<'a>(&self, request: &Request<'a>) -> NamespaceMatch<'a> {
        if self.namespaces.is_everything() {
            return NamespaceMatch::Yes;
        }
        if is_namespace(&request.asked) {
            let changed = matches!(request.operation, Operation::Create | Operation::Update);
            let namespace =
                if changed && request.subresource.is_empty() { &*request.object } else { request.old };
            return match namespace {
                Value::Null => NamespaceMatch::Depends(request.name),
                namespace if self.selects(namespace) => NamespaceMatch::Yes,
                _ => NamespaceMatch::No,
            };
        }
        if request.namespace.is_empty() {
            NamespaceMatch::Yes
        } else {
            NamespaceMatch::Depends(request.namespace)
        }
    }

    /// Whether the `namespaceSelector` selects this namespace.
    pub fn selects(&self, namespace: &Value) -> bool {
        self.namespaces.matches(&of(namespace))
    }

    /// Whether a `namespaceSelector` or an `objectSelector` is set.
    pub fn has_selector(&self) -> bool {
        !self.namespaces.is_everything() || !self.objects.is_everything()
    }

    /// Whether a rule names the resource of the request itself, and does not just cover it with a wildcard.
    pub fn names(&self, request: &Request<'_>) -> bool {
        let named = |rule: &Rule| {
            let resources = rule.resources.iter();
            rule.groups.iter().any(|group| group == request.asked.group)
                && resources.map(|(resource, _)| resource).any(|resource| resource == request.asked.resource)
        };
        self.rules.iter().flatten().any(named)
    }
}

fn is_namespace(target: &Target<'_>) -> bool {
    (target.group, target.resource) == ("", "namespaces")
}

/// Operations on resources.
#[derive(Debug, Clone)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// With the subresource, which is empty for the resource itself.
    resources: Vec<(String, String)>,
    scope: ScopeType,
    /// Names of objects; none means all.
    names: Vec<String>,
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

impl Rule {
    fn new(rule: &NamedRuleWithOperations) -> Rule {
        let split = |resource: &str| {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            (resource.to_owned(), subresource.to_owned())
        };
        Rule {
            operations: rule.operations().iter().map(ToString::to_string).collect(),
            groups: rule.api_groups().to_strings(),
            versions: rule.api_versions().to_strings(),
            resources: rule.resources().iter().map(split).collect(),
            scope: rule.scope().get().unwrap_or(ScopeType::All),
            names: rule.resource_names().to_strings(),
        }
    }

    /// Whether the rule may match some version of the request's resource.
    fn concerns(&self, request: &Request<'_>) -> bool {
        let of_namespace = !is_namespace(&request.asked) && !request.namespace.is_empty();
        let in_scope = match self.scope {
            ScopeType::All => true,
            ScopeType::Cluster => !of_namespace,
            ScopeType::Namespaced => of_namespace,
        };
        let named = self.names.is_empty() || self.names.iter().any(|name| name == request.name);
        in_scope && named && has(&self.operations, request.operation.name())
    }

    fn matches(&self, request: &Request<'_>, target: &Target<'_>) -> bool {
        let is = |wanted: &str, actual: &str| wanted == "*" || wanted == actual;
        let mut resources = self.resources.iter();
        has(&self.groups, target.group)
            && has(&self.versions, target.version)
            && resources.any(|(name, sub)| is(name, target.resource) && is(sub, request.subresource))
            && self.concerns(request)
    }
}

/// The labels of an object, borrowed.
struct LabelsOf<'a>(&'a StringMap<Str>);

fn of(object: &Value) -> LabelsOf<'_> {
    LabelsOf(object.metadata().labels())
}

impl Labels for LabelsOf<'_> {
    fn label(&self, key: &str) -> Option<&str> {
        self.0.get(key)
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::identity::UserInfo;
    use isopod_api::json;

    use super::super::RequestDetails;
    use super::*;

    const EVENTS: Target<'_> = Target {
        group: "events.k8s.io",
        version: "v1",
        resource: "events",
        kind: ("events.k8s.io", "v1", "Event"),
    };

    #[derive(Debug)]
    struct Events;

    impl RequestDetails for Events {
        fn options(&self) -> Value {
            Value::Null
        }

        fn equivalents(&self) -> Vec<Target<'_>> {
            vec![EVENTS]
        }
    }

    /// The match result for a request `OPERATION RESOURCE[/SUBRESOURCE] [NAMESPACE]` whose object has the label `a=b`.
    fn verdict(criteria: &Value, request: &str) -> String {
        let criteria = match criteria.get("rules") {
            Some(_) => Criteria::of_webhook(criteria.view()),
            None => Criteria::of_resources(criteria.view()),
        };
        let criteria = criteria.expect("selectors");
        let words: Vec<&str> = request.split(' ').collect();
        let operations = [Operation::Create, Operation::Update, Operation::Delete, Operation::Connect];
        let operation =
            operations.into_iter().find(|operation| operation.name() == words[0]).expect("operation");
        let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
        let mut object = json!({"metadata": {"labels": {"a": "b"}}});
        let mut old = Value::Null;
        if operation == Operation::Delete {
            std::mem::swap(&mut object, &mut old);
        }
        let request = Request {
            operation,
            user: &UserInfo::default(),
            group: "",
            resource,
            asked: Target { group: "", version: "v1", resource, kind: ("", "v1", "X") },
            details: &Events,
            subresource,
            namespace: words.get(2).copied().unwrap_or_default(),
            name: "x",
            object: &mut object,
            old: &old,
            warnings: &mut Vec::new(),
            annotations: &mut Vec::new(),
            dry_run: false,
            suffix: String::new,
        };
        let Some(target) = criteria.target(&request) else { return "no".to_owned() };
        match criteria.namespace(&request) {
            NamespaceMatch::Yes if target.group.is_empty() => "yes".to_owned(),
            NamespaceMatch::Yes => format!("as {}/{}", target.group, target.version),
            NamespaceMatch::No => "not this namespace".to_owned(),
            NamespaceMatch::Depends(namespace) => format!("if {namespace} is selected"),
        }
    }

    #[test]
    fn rules_match_by_operation_version_resource_and_scope() {
        let rule = |resources: Value, more: Value| {
            let mut rule = json!({"operations": ["CREATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"],
                "resources": resources});
            more.as_object().into_iter().flatten().for_each(|(key, value)| rule[key] = value.clone());
            json!({"rules": [rule]})
        };
        let pods = || json!(["pods"]);
        for (criteria, request, want) in [
            (rule(pods(), json!({})), "CREATE pods ns", "yes"),
            (rule(pods(), json!({})), "DELETE pods ns", "yes"),
            (rule(pods(), json!({})), "UPDATE pods ns", "no"),
            (rule(pods(), json!({})), "CREATE pods/eviction ns", "no"),
            (rule(json!(["pods/*"]), json!({})), "CREATE pods/eviction ns", "yes"),
            (rule(json!(["pods/*"]), json!({})), "CREATE pods ns", "yes"),
            (rule(json!(["*/eviction"]), json!({})), "CREATE pods/eviction ns", "yes"),
            (rule(json!(["*"]), json!({})), "CREATE pods/eviction ns", "no"),
            (rule(json!(["*/*"]), json!({"operations": ["*"]})), "CONNECT pods/exec ns", "yes"),
            (rule(pods(), json!({"apiVersions": ["v2"]})), "CREATE pods ns", "no"),
            (rule(json!(["*"]), json!({"scope": "Cluster"})), "CREATE pods ns", "no"),
            (rule(json!(["*"]), json!({"scope": "Cluster"})), "CREATE nodes", "yes"),
            (rule(json!(["*"]), json!({"scope": "Cluster"})), "CREATE namespaces ns", "yes"),
            (rule(json!(["*"]), json!({"scope": "Namespaced"})), "CREATE namespaces ns", "no"),
            (rule(json!(["*"]), json!({"scope": "Namespaced"})), "CREATE pods ns", "yes"),
            (json!({"rules": []}), "CREATE pods ns", "no"),
        ] {
            assert_eq!(verdict(&criteria, request), want, "{criteria} {request}");
        }
    }

    #[test]
    fn equivalent_match_policy_matches_other_api_versions() {
        let rule = |group: &str| json!({"operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": ["*"]});
        let hook = |policy: &str, rules: Value| json!({"rules": rules, "matchPolicy": policy});
        let new = || json!([rule("events.k8s.io")]);
        assert_eq!(verdict(&hook("Equivalent", new()), "CREATE events ns"), "as events.k8s.io/v1");
        assert_eq!(verdict(&hook("Exact", new()), "CREATE events ns"), "no");
        // The requested version wins, regardless of the order of the rules.
        let both = json!([rule("events.k8s.io"), rule("")]);
        assert_eq!(verdict(&hook("Equivalent", both), "CREATE events ns"), "yes");
    }

    #[test]
    fn object_and_namespace_selectors_filter_requests() {
        let all =
            || json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]);
        let select = |field: &str, value: &str| json!({"rules": all(), field: {"matchLabels": {"a": value}}});
        for (criteria, request, want) in [
            (select("objectSelector", "b"), "CREATE pods ns", "yes"),
            (select("objectSelector", "b"), "DELETE pods ns", "yes"),
            (select("objectSelector", "c"), "CREATE pods ns", "no"),
            (select("namespaceSelector", "b"), "CREATE pods ns", "if ns is selected"),
            (select("namespaceSelector", "b"), "CREATE nodes", "yes"),
            // A Namespace is matched by its own labels.
            (select("namespaceSelector", "b"), "CREATE namespaces ns", "yes"),
            (select("namespaceSelector", "c"), "CREATE namespaces ns", "not this namespace"),
            (select("namespaceSelector", "c"), "DELETE namespaces ns", "not this namespace"),
        ] {
            assert_eq!(verdict(&criteria, request), want, "{criteria} {request}");
        }
    }

    #[test]
    fn policy_rules_honour_resource_names_and_exclusions() {
        let rule = |names: Value| {
            json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"],
                "resourceNames": names}])
        };
        for (criteria, want) in [
            (Value::Null, "yes"),
            (json!({"resourceRules": rule(json!([]))}), "yes"),
            (json!({"resourceRules": rule(json!(["x"]))}), "yes"),
            (json!({"resourceRules": rule(json!(["y"]))}), "no"),
            (json!({"excludeResourceRules": rule(json!(["y"]))}), "yes"),
            (json!({"excludeResourceRules": rule(json!(["x"]))}), "no"),
            (json!({"resourceRules": rule(json!([])), "excludeResourceRules": rule(json!([]))}), "no"),
        ] {
            assert_eq!(verdict(&criteria, "CREATE pods ns"), want, "{criteria}");
        }
    }
}
