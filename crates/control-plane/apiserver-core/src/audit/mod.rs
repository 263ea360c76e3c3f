//! Audit policies: which requests are logged, at which level and at which stages.
//!
//! Implements the `audit.k8s.io/v1` `Policy`: the first matching rule applies, and unmatched requests are not logged.
//! In addition, bodies that contain live credentials are never logged, regardless of policy ([`carries_credentials`]).
//!
//! Unlike upstream, an unknown field in a policy is an error, so that a typo cannot widen a rule or disable auditing.

use isopod_api::identity::UserInfo;
use isopod_api::{Value, yaml};
use serde::Deserialize;

/// The default audit policy: everything at `Metadata`, except the constant reads and renewals by cluster components,
/// which would log tens of megabytes a day on an idle cluster. Reads by other `kube-system` accounts are logged, so
/// that the use of a stolen token is visible.
pub const DEFAULT_POLICY: &str = include_str!("default_policy.json");

/// How much of a request is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Level {
    /// Nothing.
    None,
    /// The user, verb, resource and time.
    Metadata,
    /// The request body too.
    Request,
    /// The response body too.
    RequestResponse,
}

impl Level {
    /// The name.
    pub fn name(self) -> &'static str {
        match self {
            Level::None => "None",
            Level::Metadata => "Metadata",
            Level::Request => "Request",
            Level::RequestResponse => "RequestResponse",
        }
    }
}

/// The stage of a request at which an event is generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Stage {
    /// Before the request is handled.
    RequestReceived,
    /// The headers of a long-running response are sent: watches, logs, streams.
    ResponseStarted,
    /// The response is complete.
    ResponseComplete,
    /// The handler panicked.
    Panic,
}

impl Stage {
    /// The name.
    pub fn name(self) -> &'static str {
        match self {
            Stage::RequestReceived => "RequestReceived",
            Stage::ResponseStarted => "ResponseStarted",
            Stage::ResponseComplete => "ResponseComplete",
            Stage::Panic => "Panic",
        }
    }
}

/// A set of stages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stages(u8);

impl Stages {
    /// Whether a stage is in the set.
    pub fn contains(self, stage: Stage) -> bool {
        self.0 & (1 << stage as u8) != 0
    }

    fn of(stages: &[Stage]) -> Stages {
        Stages(stages.iter().fold(0, |set, stage| set | 1 << *stage as u8))
    }
}

/// The request attributes that audit rules match.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// The requesting user; `None` if authentication failed.
    pub user: Option<&'a UserInfo>,
    /// Verb.
    pub verb: &'a str,
    /// Whether this is a resource request.
    pub is_resource: bool,
    /// API group.
    pub group: &'a str,
    /// Plural resource.
    pub resource: &'a str,
    /// Subresource or empty.
    pub subresource: &'a str,
    /// Namespace or empty.
    pub namespace: &'a str,
    /// Name or empty.
    pub name: &'a str,
    /// The path of a non-resource request.
    pub path: &'a str,
}

/// The audit settings that a policy selects for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditSettings {
    /// The audit level.
    pub level: Level,
    /// The stages at which no event is logged.
    pub omit: Stages,
    /// Whether `metadata.managedFields` is left out of bodies.
    pub omit_managed_fields: bool,
}

/// Why a policy cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// It does not parse as a Policy, or has unknown fields.
    #[error("not an audit.k8s.io/v1 Policy: {0}")]
    Form(String),
    /// It has an unsupported version or kind.
    #[error("apiVersion and kind are {0:?} and {1:?}, expected audit.k8s.io/v1 and Policy")]
    Kind(String, String),
    /// Without rules nothing would be recorded.
    #[error("a policy needs at least one rule")]
    NoRules,
    /// A rule is inconsistent.
    #[error("rules[{0}]: {1}")]
    Rule(usize, &'static str),
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: Value,
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

/// A policy.
#[derive(Debug, Clone)]
pub struct Policy {
    rules: Vec<(Rule, AuditSettings)>,
    otherwise: AuditSettings,
}

impl Policy {
    /// Parses a policy in YAML or JSON.
    ///
    /// # Errors
    /// If it is not an `audit.k8s.io/v1` Policy, or a rule is inconsistent.
    pub fn parse(text: &str) -> Result<Policy, PolicyError> {
        let document: Document =
            yaml::from_slice(text.as_bytes()).map_err(|e| PolicyError::Form(e.to_string()))?;
        if document.api_version != "audit.k8s.io/v1" || document.kind != "Policy" {
            return Err(PolicyError::Kind(document.api_version, document.kind));
        }
        if document.rules.is_empty() {
            return Err(PolicyError::NoRules);
        }
        let mut rules = Vec::with_capacity(document.rules.len());
        for (at, rule) in document.rules.into_iter().enumerate() {
            check(&rule).map_err(|why| PolicyError::Rule(at, why))?;
            let stages: Vec<Stage> = document.omit_stages.iter().chain(&rule.omit_stages).copied().collect();
            let judgement = AuditSettings {
                level: rule.level,
                omit: Stages::of(&stages),
                omit_managed_fields: rule.omit_managed_fields.unwrap_or(document.omit_managed_fields),
            };
            rules.push((rule, judgement));
        }
        let otherwise = AuditSettings {
            level: Level::None,
            omit: Stages::of(&document.omit_stages),
            omit_managed_fields: document.omit_managed_fields,
        };
        Ok(Policy { rules, otherwise })
    }

    /// Selects the audit settings for a request.
    pub fn judge(&self, subject: &Subject<'_>) -> AuditSettings {
        self.rules.iter().find(|(rule, _)| fits(rule, subject)).map_or(self.otherwise, |(_, j)| *j)
    }
}

impl Default for Policy {
    fn default() -> Policy {
        Policy::parse(DEFAULT_POLICY).expect("the default policy is valid")
    }
}

/// Whether the bodies of a resource contain live credentials: tokens under review or just issued.
pub fn carries_credentials(group: &str, resource: &str, subresource: &str) -> bool {
    matches!(
        (group, resource, subresource),
        ("authentication.k8s.io", "tokenreviews", _) | ("", "serviceaccounts", "token")
    )
}

fn check(rule: &Rule) -> Result<(), &'static str> {
    let about_resources = !rule.resources.is_empty() || !rule.namespaces.is_empty();
    if about_resources && !rule.non_resource_urls.is_empty() {
        return Err("a rule is about resources and namespaces, or about nonResourceURLs, not both");
    }
    for url in &rule.non_resource_urls {
        if url != "*" && !url.starts_with('/') {
            return Err("nonResourceURLs begin with a slash, or are *");
        }
        if url.strip_suffix('*').unwrap_or(url).contains('*') {
            return Err("nonResourceURLs have a * at the end alone");
        }
    }
    for group in &rule.resources {
        if group.group.contains('/') {
            return Err("group is a group without a version");
        }
        if group.resources.is_empty() && !group.resource_names.is_empty() {
            return Err("resourceNames needs resources");
        }
    }
    Ok(())
}

fn fits(rule: &Rule, subject: &Subject<'_>) -> bool {
    let has = |list: &[String], value: &str| list.iter().any(|item| item == value);
    if !rule.users.is_empty() && !subject.user.is_some_and(|user| has(&rule.users, &user.name)) {
        return false;
    }
    let in_group = |user: &UserInfo| user.groups.iter().any(|group| has(&rule.user_groups, group));
    if !rule.user_groups.is_empty() && !subject.user.is_some_and(in_group) {
        return false;
    }
    if !rule.verbs.is_empty() && !has(&rule.verbs, subject.verb) {
        return false;
    }
    if !rule.namespaces.is_empty() || !rule.resources.is_empty() {
        return subject.is_resource
            && (rule.namespaces.is_empty() || has(&rule.namespaces, subject.namespace))
            && (rule.resources.is_empty() || rule.resources.iter().any(|group| covers(group, subject)));
    }
    if !rule.non_resource_urls.is_empty() {
        return !subject.is_resource && rule.non_resource_urls.iter().any(|url| url_fits(url, subject.path));
    }
    true
}

fn url_fits(url: &str, path: &str) -> bool {
    url == path || url.strip_suffix('*').is_some_and(|start| path.starts_with(start))
}

fn covers(group: &GroupResources, subject: &Subject<'_>) -> bool {
    if group.group != subject.group && group.group != "*" {
        return false;
    }
    if group.resources.is_empty() {
        return true;
    }
    if !group.resource_names.is_empty() && !group.resource_names.iter().any(|name| name == subject.name) {
        return false;
    }
    group.resources.iter().any(|pattern| match (pattern.split_once('/'), subject.subresource) {
        _ if pattern == "*" => true,
        (None, sub) => sub.is_empty() && pattern == subject.resource,
        (Some((resource, "*")), _) => resource == subject.resource,
        (Some(("*", wanted)), sub) => !sub.is_empty() && wanted == sub,
        (Some((resource, wanted)), sub) => resource == subject.resource && wanted == sub,
    })
}

#[cfg(test)]
mod tests;
