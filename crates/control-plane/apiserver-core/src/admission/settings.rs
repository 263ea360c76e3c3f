//! The settings of admission plugins, from flags and from the sections of an `AdmissionConfiguration`.
//!
//! Kinds, versions and rules are upstream's. Unlike upstream, an unknown field is an error in every section.

use std::collections::BTreeMap;

use isopod_api::field::{Error, Path, aggregate};
use isopod_api::object::typed;
use isopod_api::{Value, names};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::pod_security::config::PodSecurityConfig;
use super::tolerations::Toleration;
use crate::quota::LimitedResource;

/// The default of both `--default-…-toleration-seconds` flags.
pub const TOLERATION_SECONDS: i64 = 300;

/// Why a plugin's configuration is unusable.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The document has another `kind` or `apiVersion`.
    #[error("expected kind {kind} in {api_version}")]
    Kind {
        /// The preferred `apiVersion`.
        api_version: &'static str,
        /// Its `kind`.
        kind: &'static str,
    },
    /// A field is unknown or has the wrong type.
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
    /// Fields have invalid values.
    #[error("{}", aggregate(.0))]
    Invalid(Vec<Error>),
    /// The plugin has no settings.
    #[error("the plugin takes no configuration")]
    NotConfigurable,
}

/// The settings of all plugins.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How long a pod tolerates a node that is not ready, by default.
    pub not_ready_toleration_seconds: i64,
    /// How long a pod tolerates an unreachable node, by default.
    pub unreachable_toleration_seconds: i64,
    /// ResourceQuota: what can be consumed only under a quota.
    pub limited_resources: Vec<LimitedResource>,
    /// EventRateLimit: an event must pass all of these.
    pub event_limits: Vec<EventLimit>,
    pub(super) pod_security: PodSecurityConfig,
    /// PodNodeSelector: the cluster's default selector, and the allowed labels by namespace.
    pub(super) node_selectors: BTreeMap<String, BTreeMap<String, String>>,
    pub(super) tolerations: TolerationsSection,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            not_ready_toleration_seconds: TOLERATION_SECONDS,
            unreachable_toleration_seconds: TOLERATION_SECONDS,
            limited_resources: Vec::new(),
            // Far above what a busy namespace records, with a few events for each of a thousand pods that start together.
            event_limits: vec![EventLimit {
                scope: EventScope::Namespace,
                qps: 200,
                burst: 5000,
                cache_size: 0,
            }],
            pod_security: PodSecurityConfig::default(),
            node_selectors: BTreeMap::new(),
            tolerations: TolerationsSection::default(),
        }
    }
}

/// One limit of EventRateLimit.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EventLimit {
    /// Which events share a token bucket.
    #[serde(rename = "type")]
    pub scope: EventScope,
    /// Sustained events per second.
    pub qps: u32,
    /// The size of a bucket.
    pub burst: u32,
    /// The maximum number of buckets; 0 means the default.
    #[serde(default)]
    pub cache_size: usize,
}

/// Which events share a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum EventScope {
    /// All events.
    Server,
    /// Those of a namespace.
    Namespace,
    /// Those that a user writes.
    User,
    /// Those of one source about one object.
    SourceAndObject,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TolerationsSection {
    pub(super) default: Vec<Toleration>,
    pub(super) whitelist: Vec<Toleration>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct EventsSection {
    limits: Vec<EventLimit>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct QuotaSection {
    limited_resources: Vec<LimitedResource>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct NodeSelectorSection {
    pod_node_selector_plugin_config: BTreeMap<String, String>,
}

impl Settings {
    /// Applies the configuration of one plugin.
    ///
    /// # Errors
    /// If it is invalid, or the plugin has no settings here.
    pub fn configure(&mut self, plugin: &str, document: &Value) -> Result<(), SettingsError> {
        let mut errors = Vec::new();
        match plugin {
            "PodSecurity" => {
                let kinds = [
                    "pod-security.admission.config.k8s.io/v1",
                    "pod-security.admission.config.k8s.io/v1beta1",
                    "pod-security.admission.config.k8s.io/v1alpha1",
                ];
                let section =
                    decode_versioned(document, &kinds.map(|version| (version, "PodSecurityConfiguration")))?;
                self.pod_security = PodSecurityConfig::new(section, &mut errors);
            }
            "PodNodeSelector" => {
                let section: NodeSelectorSection = typed(document)?;
                for (name, text) in section.pod_node_selector_plugin_config {
                    let path = Path::new("podNodeSelectorPluginConfig").key(&name);
                    match parse_labels(&text) {
                        Ok(labels) => drop(self.node_selectors.insert(name, labels)),
                        Err(why) => errors.push(Error::invalid(&path, text.as_str(), why.to_string())),
                    }
                }
            }
            "PodTolerationRestriction" => {
                let kinds = [("podtolerationrestriction.admission.k8s.io/v1alpha1", "Configuration")];
                self.tolerations = decode_versioned(document, &kinds)?;
                check_tolerations("default", &self.tolerations.default, &mut errors);
                check_tolerations("whitelist", &self.tolerations.whitelist, &mut errors);
            }
            "EventRateLimit" => {
                let kinds = [("eventratelimit.admission.k8s.io/v1alpha1", "Configuration")];
                self.event_limits = decode_versioned::<EventsSection>(document, &kinds)?.limits;
                check_event_limits(&self.event_limits, &mut errors);
            }
            "ResourceQuota" => {
                let kinds = [
                    ("apiserver.config.k8s.io/v1", "ResourceQuotaConfiguration"),
                    ("resourcequota.admission.k8s.io/v1beta1", "Configuration"),
                    ("resourcequota.admission.k8s.io/v1alpha1", "Configuration"),
                ];
                self.limited_resources =
                    decode_versioned::<QuotaSection>(document, &kinds)?.limited_resources;
                let unnamed = self.limited_resources.iter().position(|entry| entry.resource.is_empty());
                let path = |at| Path::new("limitedResources").index(at).child("resource");
                errors.extend(unnamed.map(|at| Error::required(&path(at), "")));
            }
            _ => return Err(SettingsError::NotConfigurable),
        }
        if errors.is_empty() { Ok(()) } else { Err(SettingsError::Invalid(errors)) }
    }
}

/// Decodes the other fields of a document whose `apiVersion` and `kind` are one of `kinds`, the preferred first.
///
/// # Errors
/// If it is of another kind, or does not match `T`.
pub fn decode_versioned<T: DeserializeOwned>(
    document: &Value,
    kinds: &[(&'static str, &'static str)],
) -> Result<T, SettingsError> {
    if !kinds.iter().any(|(version, kind)| document["apiVersion"] == *version && document["kind"] == *kind) {
        let (api_version, kind) = kinds.first().copied().unwrap_or_default();
        return Err(SettingsError::Kind { api_version, kind });
    }
    let mut document = document.clone();
    if let Some(fields) = document.as_object_mut() {
        fields.retain(|name, _| !matches!(name.as_str(), "apiVersion" | "kind"));
    }
    drop_nulls(&mut document);
    Ok(typed(&document)?)
}

/// In Go, `null` leaves a field at its default, and a YAML key without a value is `null`.
fn drop_nulls(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(drop_nulls);
    } else if let Some(list) = value.as_array_mut() {
        list.iter_mut().for_each(drop_nulls);
    }
}

/// A term of a label list that is not `KEY=VALUE`.
#[derive(Debug, thiserror::Error)]
#[error("invalid selector: {0}")]
pub(super) struct InvalidLabel(String);

/// Parses `a=1,b=2`.
pub(super) fn parse_labels(text: &str) -> Result<BTreeMap<String, String>, InvalidLabel> {
    let label = |term: &str| {
        let (key, value) = term.split_once('=').map(|(key, value)| (key.trim(), value.trim()))?;
        let valid = names::is_qualified_name(key).is_empty() && names::is_label_value(value).is_empty();
        valid.then(|| (key.to_owned(), value.to_owned()))
    };
    let terms = text.split(',').filter(|_| !text.is_empty());
    terms.map(|term| label(term).ok_or_else(|| InvalidLabel(term.to_owned()))).collect()
}

fn check_tolerations(field: &str, tolerations: &[Toleration], errors: &mut Vec<Error>) {
    for (at, toleration) in tolerations.iter().enumerate() {
        let path = Path::new(field).index(at);
        let (operator, effect) = (toleration.operator.as_str(), toleration.effect.as_str());
        let (operators, effects) = (["Equal", "Exists"], ["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        if !operator.is_empty() && !operators.contains(&operator) {
            errors.push(Error::not_supported(&path.child("operator"), operator, &operators));
        } else if toleration.key.is_empty() && operator != "Exists" {
            errors.push(Error::invalid(
                &path.child("operator"),
                operator,
                "operator must be Exists when `key` is empty",
            ));
        }
        if !effect.is_empty() && !effects.contains(&effect) {
            errors.push(Error::not_supported(&path.child("effect"), effect, &effects));
        }
    }
}

fn check_event_limits(limits: &[EventLimit], errors: &mut Vec<Error>) {
    let path = Path::new("limits");
    if limits.is_empty() {
        errors.push(Error::required(&path, "must not be empty"));
    }
    for (at, limit) in limits.iter().enumerate() {
        for (field, value) in [("burst", limit.burst), ("qps", limit.qps)] {
            if value == 0 {
                errors.push(Error::invalid(&path.index(at).child(field), 0, "must be positive"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn invalid_sections_are_rejected() {
        let security = ("pod-security.admission.config.k8s.io/v1", "PodSecurityConfiguration");
        let events = ("eventratelimit.admission.k8s.io/v1alpha1", "Configuration");
        let tolerations = ("podtolerationrestriction.admission.k8s.io/v1alpha1", "Configuration");
        let quota = ("apiserver.config.k8s.io/v1", "ResourceQuotaConfiguration");
        for (plugin, (version, kind), mut document, why) in [
            ("PodSecurity", security, json!({"exemptions": {"usernames": null}}), "ok"),
            ("PodSecurity", events, json!({}), "expected kind PodSecurityConfiguration"),
            ("PodSecurity", security, json!({"default": {}}), "unknown field `default`"),
            ("PodSecurity", security, json!({"defaults": {"warn": "strict"}}), "defaults.warn: Invalid"),
            ("PodSecurity", security, json!({"defaults": {"audit-version": "1"}}), "defaults.audit-version"),
            ("PodSecurity", security, json!({"exemptions": {"namespaces": ["a", "a"]}}), "[1]: Duplicate"),
            ("PodSecurity", security, json!({"exemptions": {"usernames": [""]}}), "must not be empty"),
            ("EventRateLimit", events, json!({}), "limits: Required"),
            (
                "EventRateLimit",
                events,
                json!({"limits": [{"type": "User", "qps": 0, "burst": 1}]}),
                "limits[0].qps",
            ),
            ("PodTolerationRestriction", tolerations, json!({"default": [{"value": "a"}]}), "must be Exists"),
            ("ResourceQuota", quota, json!({"limitedResources": [{}]}), "resource: Required"),
            ("Priority", quota, json!({}), "takes no configuration"),
        ] {
            (document["apiVersion"], document["kind"]) = (version.into(), kind.into());
            let result = Settings::default().configure(plugin, &document);
            let message = result.map_or_else(|error| error.to_string(), |()| "ok".to_owned());
            assert!(message.contains(why), "{document}: {message}");
        }
    }

    #[test]
    fn label_lists_accept_only_key_value_pairs() {
        assert!(parse_labels("").expect("empty").is_empty());
        assert_eq!(parse_labels("a = 1, b=").expect("two labels").len(), 2);
        for text in ["a", "a=1,", "a==1", "a!=1"] {
            assert!(parse_labels(text).is_err(), "{text}");
        }
    }
}
