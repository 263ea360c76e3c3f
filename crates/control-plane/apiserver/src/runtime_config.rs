//! `--runtime-config`: enables and disables built-in API versions and resources.
//!
//! Precedence and error messages match upstream's `pkg/server/resourceconfig` and `APIEnablementOptions`: a resource
//! overrides its version, a version overrides its level, and a later level overrides an earlier one. Upstream also
//! requires feature gates for some versions; here they are not needed.
//!
//! Objects of disabled resources stay in the store, and the server still uses those it needs, such as roles and quotas.
//!
//! Unlike upstream, an API version of another release is logged and is no error, so that flags that were written for
//! other releases keep working.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use isopod_api::facts::{self, ResourceFacts};
use isopod_api::object::{api_version, split_api_version};

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    /// It disables every API.
    #[error("invalid runtime-config with only {ALL}=false")]
    Nothing,
    /// A malformed key.
    #[error("runtime-config invalid key {0}")]
    Key(String),
    /// Groups that are not built in.
    #[error("unknown api groups {0}")]
    Groups(String),
    /// The value of a stability level is not a boolean.
    #[error("invalid value {0}={1}")]
    Level(String, String),
    /// A version that its group does not have.
    #[error("group version {0} that has not been registered")]
    Version(String),
    /// The value of a version or resource is not a boolean.
    #[error("invalid value of {0}: {1}, err: strconv.ParseBool: parsing {1:?}: invalid syntax")]
    Value(String, String),
    /// A resource that is not written as in URLs.
    #[error("invalid key {0}: group/version/resource and resource is always lowercase plural, not {1:?}")]
    Resource(String, String),
}

const ALL: &str = "api/all";
/// A key that upstream accepts and ignores.
const LEGACY: &str = "api/legacy";
/// The levels, each of which wins over those before it.
const LEVELS: [&str; 4] = [ALL, "api/ga", "api/beta", "api/alpha"];
/// Groups that upstream serves through separate programs; this setting does not affect them.
const OTHERS: [&str; 2] = ["metrics.k8s.io", "meta.k8s.io"];

/// The `--runtime-config` overrides of which APIs are served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeConfig {
    levels: BTreeMap<usize, bool>,
    /// By `apiVersion`.
    versions: BTreeMap<String, bool>,
    /// By `apiVersion` and plural.
    resources: BTreeMap<(String, String), bool>,
}

impl RuntimeConfig {
    /// Reads entries like `api/beta=true` and `batch/v1/jobs=false`; of equal keys the last counts.
    pub fn parse(entries: &[String]) -> Result<RuntimeConfig, Error> {
        let split = |entry: &String| {
            let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
            (key.trim().to_owned(), value.trim().to_owned())
        };
        let entries = entries.iter().filter(|entry| !entry.is_empty()).map(split);
        let entries: BTreeMap<String, String> = entries
            .filter(|(key, _)| key != LEGACY)
            .map(|(key, value)| (spell_core(key, &value), value))
            .collect();
        if entries.len() == 1 && entries.get(ALL).is_some_and(|value| value == "false") {
            return Err(Error::Nothing);
        }
        check_groups(entries.keys())?;
        let mut config = RuntimeConfig::default();
        for (key, value) in entries {
            if let Some(level) = LEVELS.iter().position(|level| *level == key) {
                let on = match value.as_str() {
                    "true" => true,
                    "false" => false,
                    _ => return Err(Error::Level(key, value)),
                };
                config.levels.insert(level, on);
                continue;
            }
            let (version, resource) = parts(&key).ok_or_else(|| Error::Key(key.clone()))?;
            if !is_registered(&version) {
                return Err(Error::Version(version));
            }
            let on = parse_bool(&value).ok_or_else(|| Error::Value(key.clone(), value))?;
            match resource {
                Some(resource) if resource.to_lowercase() != resource => {
                    return Err(Error::Resource(key.clone(), resource.to_owned()));
                }
                Some(resource) => drop(config.resources.insert((version, resource.to_owned()), on)),
                None => drop(config.versions.insert(version, on)),
            }
        }
        Ok(config)
    }

    /// The versions that are enabled by name, but of which the selected release has no resource here.
    pub(crate) fn without_effect(&self) -> BTreeSet<&str> {
        let resources = self.resources.iter().map(|((version, _), on)| (version, on));
        let enabled =
            self.versions.iter().chain(resources).filter(|(_, on)| **on).map(|(version, _)| &**version);
        let is_served = |version: &str| {
            facts::builtin()
                .resources()
                .iter()
                .any(|r| (&*r.group, &*r.version) == split_api_version(version))
        };
        enabled.filter(|version| !is_served(version)).collect()
    }

    /// Whether a built-in resource is served.
    pub fn serves(&self, resource: &ResourceFacts) -> bool {
        if *self == RuntimeConfig::default() || OTHERS.contains(&&*resource.group) {
            return resource.served;
        }
        let version = api_version(&resource.group, &resource.version);
        let level = || {
            let holds = |level: &usize| match LEVELS[*level] {
                ALL => true,
                "api/beta" => resource.version.contains("beta"),
                "api/alpha" => resource.version.contains("alpha"),
                _ => !resource.version.contains("beta") && !resource.version.contains("alpha"),
            };
            self.levels.iter().rev().find(|(level, _)| holds(level)).map(|(_, on)| *on)
        };
        let own = self.versions.get(&version).copied();
        let named = self.resources.get(&(version, resource.plural.to_string())).copied();
        named.or(own).or_else(level).unwrap_or(resource.served)
    }
}

/// A canonical form that identifies the configuration; empty for the default.
impl fmt::Display for RuntimeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.levels.iter().try_for_each(|(level, on)| write!(f, "{}={on},", LEVELS[*level]))?;
        self.versions.iter().try_for_each(|(version, on)| write!(f, "{version}={on},"))?;
        self.resources.iter().try_for_each(|((version, name), on)| write!(f, "{version}/{name}={on},"))
    }
}

/// Rewrites `v1` and `api/v1` to the core group's own key. Upstream takes a resource below them for the whole version.
/// Here that holds only when it is enabled, so that disabling one resource does not disable all.
fn spell_core(key: String, value: &str) -> String {
    let rest = key.strip_prefix("api/").unwrap_or(&key).strip_prefix("v1");
    match rest {
        Some(resource) if resource.starts_with('/') && parse_bool(value) == Some(false) => {
            format!("/v1{resource}")
        }
        Some(rest) if rest.is_empty() || rest.starts_with('/') => "/v1".to_owned(),
        _ => key,
    }
}

/// `apiVersion` and resource of a key; the core group is the empty one.
fn parts(key: &str) -> Option<(String, Option<&str>)> {
    match key.split('/').collect::<Vec<_>>()[..] {
        [group, version] => Some((api_version(group, version), None)),
        [group, version, resource] => Some((api_version(group, version), Some(resource))),
        _ => None,
    }
}

fn check_groups<'k>(keys: impl Iterator<Item = &'k String>) -> Result<(), Error> {
    let mut unknown = BTreeSet::new();
    for key in keys.filter(|key| !LEVELS.contains(&key.as_str())) {
        let (version, _) = parts(key).ok_or_else(|| Error::Key(key.clone()))?;
        let (group, _) = split_api_version(&version);
        if OTHERS.contains(&group) || !facts::group_versions().any(|(known, _)| known == group) {
            unknown.insert(version);
        }
    }
    let unknown: Vec<String> = unknown.into_iter().collect();
    if unknown.is_empty() { Ok(()) } else { Err(Error::Groups(unknown.join(","))) }
}

/// Whether any release has the version. A flag must not keep a server from starting once its release is raised.
fn is_registered(api_version: &str) -> bool {
    let known = split_api_version(api_version);
    facts::group_versions().any(|version| version == known)
}

/// Parses a boolean as Go's `strconv.ParseBool` does; a key without a value is true.
fn parse_bool(text: &str) -> Option<bool> {
    if text.is_empty() { Some(true) } else { isopod_api::boolean::parse_bool(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<RuntimeConfig, Error> {
        RuntimeConfig::parse(&text.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    fn serves(config: &str, resource: &str) -> bool {
        let parts: Vec<&str> = resource.split('/').collect();
        let facts = facts::builtin().resource(parts[0], parts[1], parts[2]);
        parse(config).expect(config).serves(facts.expect(resource))
    }

    #[test]
    fn most_specific_runtime_config_key_wins() {
        let (old, alpha, jobs) = (
            "resource.k8s.io/v1beta1/resourceclaims",
            "scheduling.k8s.io/v1alpha2/workloads",
            "batch/v1/jobs",
        );
        for (config, want) in [
            ("", [false, false, true]),
            ("api/all=true", [true, true, true]),
            ("api/beta=true", [true, false, true]),
            ("api/alpha=true,api/all=false", [false, true, false]),
            ("api/all=false,api/ga=true", [false, false, true]),
            ("resource.k8s.io/v1beta1", [true, false, true]),
            ("api/beta=true,resource.k8s.io/v1beta1=false,batch/v1=false", [false, false, false]),
            ("resource.k8s.io/v1beta1=0,resource.k8s.io/v1beta1/resourceclaims=T", [true, false, true]),
            ("batch/v1/jobs=false,batch/v1=true", [false, false, false]),
            ("batch/v1/jobs=false,batch/v1/jobs=true", [false, false, true]),
        ] {
            assert_eq!([old, alpha, jobs].map(|resource| serves(config, resource)), want, "{config}");
        }
        assert!(!serves("/v1=false", "/v1/pods"));
        assert!(serves("api/beta=false", "metrics.k8s.io/v1beta1/pods"), "no part of upstream's server");
    }

    #[test]
    fn versions_of_other_releases_are_accepted_and_reported() {
        let config =
            parse("lifecycle.k8s.io/v1alpha1,storagemigration.k8s.io/v1=false,resource.k8s.io/v1beta1");
        assert_eq!(Vec::from_iter(config.expect("valid").without_effect()), ["lifecycle.k8s.io/v1alpha1"]);
    }

    #[test]
    fn the_core_group_has_three_spellings() {
        for core in ["v1", "api/v1", "/v1"] {
            assert!(serves(&format!("api/all=false,api/legacy=false,{core}"), "/v1/pods"), "{core}");
            assert!(!serves(&format!("{core}=false"), "/v1/pods"), "{core}");
            let one = format!("{core}/podtemplates=false");
            assert!(serves(&one, "/v1/pods") && !serves(&one, "/v1/podtemplates"), "{core}");
        }
        assert!(serves("api/all=false,api/v1/secrets=true", "/v1/pods"));
    }

    #[test]
    fn runtime_config_errors_match_upstream() {
        for (config, fault) in [
            ("api/all=false", "invalid runtime-config with only api/all=false"),
            ("apps=true", "runtime-config invalid key apps"),
            ("a/b/c/d=true", "runtime-config invalid key a/b/c/d"),
            ("x/v1=true,api/v2=true,apps/v1=true", "unknown api groups api/v2,x/v1"),
            ("api/beta=yes", "invalid value api/beta=yes"),
            ("apps/v3=true", "group version apps/v3 that has not been registered"),
            (
                "apps/v1=yes",
                "invalid value of apps/v1: yes, err: strconv.ParseBool: parsing \"yes\": invalid syntax",
            ),
            (
                "apps/v1/Deployments=true",
                "invalid key apps/v1/Deployments: group/version/resource and resource is always lowercase plural, not \"Deployments\"",
            ),
        ] {
            assert_eq!(parse(config).expect_err(config).to_string(), fault);
        }
    }

    #[test]
    fn runtime_config_prints_normalized_and_empty_by_default() {
        assert_eq!(RuntimeConfig::default().to_string(), "");
        let text = "api/beta=true,batch/v1=false,v1/pods=false,";
        assert_eq!(parse("/v1/pods=false,api/beta=true,batch/v1=false").expect("valid").to_string(), text);
    }
}
