//! Scheduler configuration: the supported fields of `KubeSchedulerConfiguration` (kubescheduler.config.k8s.io/v1), and
//! their validation.

use crate::ExtenderConfig;
use isopod_api::json;
use isopod_client::{ElectionSettings, LeaderElectionConfig};
use isopod_scheduler_core::Profile;
use isopod_scheduler_core::plugins::{ProfileOptions, Switch, Weight, profile};
use isopod_scheduler_core::queue::Backoff;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Leader election with upstream's Lease and timings. `identity` must be unique among the candidates.
pub fn leader_election(identity: &str) -> LeaderElectionConfig {
    LeaderElectionConfig::new("kube-system", "kube-scheduler", identity)
}

/// Scheduler configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Leader election settings; `None` starts without an election.
    pub leader_elect: Option<LeaderElectionConfig>,
    /// The `leaderElection` section of the configuration file.
    pub election: ElectionSettings,
    /// One set of plugins for each `schedulerName` that is served.
    pub profiles: Vec<ProfileOptions>,
    /// Extenders, which are called in addition to the plugins.
    pub extenders: Vec<ExtenderConfig>,
    /// Backoff for unschedulable pods.
    pub backoff: Backoff,
    /// Feature gate `GangScheduling`: the pods of a gang are scheduled together or not at all.
    pub gang_scheduling: bool,
    /// Where `/metrics/resources` finds the pods.
    pub resource_metrics: crate::ResourceMetrics,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            leader_elect: None,
            election: ElectionSettings::default(),
            profiles: vec![ProfileOptions::default()],
            extenders: Vec::new(),
            backoff: Backoff::default(),
            gang_scheduling: false,
            resource_metrics: crate::ResourceMetrics::default(),
        }
    }
}

/// Why the scheduler could not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(ConfigError),
    /// Another process took the lease.
    #[error("lost the leader election")]
    LostLease,
}

/// What is wrong with a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file does not decode.
    #[error(transparent)]
    Decode(isopod_api::yaml::Error),
    /// The file has another API version or kind.
    #[error("expected kubescheduler.config.k8s.io/v1 KubeSchedulerConfiguration, got {api_version} {kind}")]
    Kind {
        /// The file's `apiVersion`.
        api_version: String,
        /// The file's `kind`.
        kind: String,
    },
    /// A duration in `leaderElection` does not parse. The first value is the field's name.
    #[error("leaderElection.{0}: {1}")]
    ElectionDuration(&'static str, isopod_api::duration::ParseError),
    /// A field violates a rule.
    #[error("{field} {rule}")]
    Field {
        /// The field's path.
        field: String,
        /// The rule, such as `must not be empty`.
        rule: &'static str,
    },
    /// `plugins` names an unknown extension point.
    #[error("plugins: unknown field {0:?}")]
    UnknownExtensionPoint(String),
    /// The profile at this index has the same `schedulerName` as an earlier one.
    #[error("profiles[{0}].schedulerName {1:?} is a duplicate")]
    DuplicateProfile(usize, String),
    /// A profile names an unknown plugin, or has invalid plugin arguments.
    #[error(transparent)]
    Profile(isopod_scheduler_core::plugins::ProfileError),
    /// An extender is invalid, or its client cannot be created.
    #[error(transparent)]
    Extender(Box<dyn std::error::Error + Send + Sync>),
}

fn invalid(field: impl Into<String>, rule: &'static str) -> Error {
    Error::Config(ConfigError::Field { field: field.into(), rule })
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    percentage_of_nodes_to_score: Option<u32>,
    #[serde(default)]
    profiles: Vec<FileProfile>,
    #[serde(default)]
    leader_election: FileElection,
    #[serde(default)]
    client_connection: Option<isopod_api::Value>,
    #[serde(default)]
    parallelism: Option<u32>,
    #[serde(default)]
    pod_initial_backoff_seconds: Option<u64>,
    #[serde(default)]
    pod_max_backoff_seconds: Option<u64>,
    #[serde(default)]
    extenders: Vec<ExtenderConfig>,
    #[serde(default)]
    delay_cache_until_active: Option<bool>,
    #[serde(default)]
    enable_profiling: Option<bool>,
    #[serde(default)]
    enable_contention_profiling: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct FileElection {
    leader_elect: Option<bool>,
    lease_duration: Option<String>,
    renew_deadline: Option<String>,
    retry_period: Option<String>,
    resource_lock: Option<String>,
    resource_name: Option<String>,
    resource_namespace: Option<String>,
}

impl FileElection {
    fn settings(self) -> Result<ElectionSettings, Error> {
        if self.resource_lock.as_deref().is_some_and(|lock| lock != "leases") {
            return Err(invalid("leaderElection.resourceLock", "must be leases"));
        }
        let time = |field: &'static str, text: Option<String>| {
            let read = text.as_deref().map(isopod_api::duration::parse).transpose();
            read.map_err(|error| Error::Config(ConfigError::ElectionDuration(field, error)))
        };
        Ok(ElectionSettings {
            leader_elect: self.leader_elect,
            namespace: self.resource_namespace,
            name: self.resource_name,
            lease_duration: time("leaseDuration", self.lease_duration)?,
            renew_deadline: time("renewDeadline", self.renew_deadline)?,
            retry_period: time("retryPeriod", self.retry_period)?,
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FileProfile {
    #[serde(default)]
    scheduler_name: Option<String>,
    #[serde(default)]
    percentage_of_nodes_to_score: Option<u32>,
    /// By extension point.
    #[serde(default)]
    plugins: BTreeMap<String, Point>,
    #[serde(default)]
    plugin_config: Vec<PluginConfig>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Point {
    enabled: Vec<PluginRef>,
    disabled: Vec<PluginRef>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginRef {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginConfig {
    name: String,
    #[serde(default)]
    args: Option<isopod_api::Map>,
}

/// The extension points that profiles may name.
const POINTS: [&str; 15] = [
    "preEnqueue",
    "queueSort",
    "preFilter",
    "filter",
    "postFilter",
    "preScore",
    "score",
    "reserve",
    "permit",
    "preBind",
    "bind",
    "postBind",
    "multiPoint",
    "placementGenerate",
    "placementScore",
];

/// Converts the extension points that enable or disable filters, post-filters and scores. Other points have no effect:
/// a plugin prepares for a step whenever that step is enabled.
fn switches(plugins: &BTreeMap<String, Point>) -> Vec<Switch> {
    let mut out = Vec::new();
    let mut add = |name: &str, filters: bool, post_filters: bool, scores: bool| {
        let Some(point) = plugins.get(name) else { return };
        out.extend(point.disabled.iter().map(|plugin| Switch {
            plugin: plugin.name.clone(),
            filters: filters.then_some(false),
            post_filters: post_filters.then_some(false),
            scores: scores.then_some(Weight::Is(0)),
        }));
        out.extend(point.enabled.iter().map(|plugin| Switch {
            plugin: plugin.name.clone(),
            filters: filters.then_some(true),
            post_filters: post_filters.then_some(true),
            scores: scores.then_some(if plugin.weight == 0 {
                Weight::Unstated
            } else {
                Weight::Is(plugin.weight)
            }),
        }));
    };
    // These switch nothing, but their names are checked.
    for point in
        POINTS.iter().filter(|point| !["multiPoint", "filter", "postFilter", "score"].contains(point))
    {
        add(point, false, false, false);
    }
    // A specific extension point overrides `multiPoint`.
    add("multiPoint", true, true, true);
    add("filter", true, false, false);
    add("postFilter", false, true, false);
    add("score", false, false, true);
    out
}

/// Arguments by plugin, without upstream's type metadata.
fn args(config: Vec<PluginConfig>) -> BTreeMap<String, isopod_api::Value> {
    let plain = |mut args: isopod_api::Map| {
        args.remove("apiVersion");
        args.remove("kind");
        isopod_api::Value::Object(args)
    };
    config.into_iter().map(|plugin| (plugin.name, plain(plugin.args.unwrap_or_default()))).collect()
}

impl Config {
    /// Reads a `KubeSchedulerConfiguration` in YAML or JSON.
    ///
    /// # Errors
    /// When it is malformed or asks for what is not supported.
    pub fn from_yaml(text: &str) -> Result<Self, Error> {
        let file: File = isopod_api::yaml::from_slice(text.as_bytes())
            .map_err(|e| Error::Config(ConfigError::Decode(e)))?;
        if file.kind != "KubeSchedulerConfiguration" || file.api_version != "kubescheduler.config.k8s.io/v1" {
            return Err(Error::Config(ConfigError::Kind { api_version: file.api_version, kind: file.kind }));
        }
        // These tune upstream's implementation, and have no observable effect here.
        let _ = (file.client_connection, file.parallelism, file.delay_cache_until_active);
        let _ = (file.enable_profiling, file.enable_contention_profiling);
        let usual = Backoff::default();
        let seconds = |stated: Option<u64>, usual| stated.map_or(usual, Duration::from_secs);
        let backoff = Backoff {
            initial: seconds(file.pod_initial_backoff_seconds, usual.initial),
            max: seconds(file.pod_max_backoff_seconds, usual.max),
        };
        let mut profiles = Vec::new();
        for profile in file.profiles {
            if let Some(other) = profile.plugins.keys().find(|point| !POINTS.contains(&point.as_str())) {
                return Err(Error::Config(ConfigError::UnknownExtensionPoint(other.clone())));
            }
            profiles.push(ProfileOptions {
                scheduler_name: profile.scheduler_name.unwrap_or_else(|| "default-scheduler".into()),
                percentage_of_nodes_to_score: profile
                    .percentage_of_nodes_to_score
                    .or(file.percentage_of_nodes_to_score)
                    .unwrap_or(0),
                switches: switches(&profile.plugins),
                args: args(profile.plugin_config),
            });
        }
        if profiles.is_empty() {
            profiles.push(ProfileOptions {
                percentage_of_nodes_to_score: file.percentage_of_nodes_to_score.unwrap_or(0),
                ..ProfileOptions::default()
            });
        }
        let config = Config {
            profiles,
            election: file.leader_election.settings()?,
            extenders: file.extenders,
            backoff,
            ..Config::default()
        };
        config.validate()?;
        Ok(config)
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn validate(&self) -> Result<(), Error> {
        if self.profiles.is_empty() {
            return Err(invalid("profiles", "must not be empty"));
        }
        for (i, profile) in self.profiles.iter().enumerate() {
            if profile.scheduler_name.is_empty() {
                return Err(invalid(format!("profiles[{i}].schedulerName"), "must not be empty"));
            }
            if profile.percentage_of_nodes_to_score > 100 {
                return Err(invalid(
                    format!("profiles[{i}].percentageOfNodesToScore"),
                    "must be at most 100",
                ));
            }
            if self.profiles[..i].iter().any(|p| p.scheduler_name == profile.scheduler_name) {
                return Err(Error::Config(ConfigError::DuplicateProfile(i, profile.scheduler_name.clone())));
            }
        }
        if self.backoff.initial.is_zero() {
            return Err(invalid("podInitialBackoffSeconds", "must be greater than 0"));
        }
        if self.backoff.max < self.backoff.initial {
            return Err(invalid(
                "podMaxBackoffSeconds",
                "must be greater than or equal to PodInitialBackoffSeconds",
            ));
        }
        ExtenderConfig::validate(&self.extenders)
            .map_err(|error| Error::Config(ConfigError::Extender(error.into())))?;
        self.profiles().map(drop)
    }

    /// The profiles with their plugins.
    pub(crate) fn profiles(&self) -> Result<Vec<Profile>, Error> {
        let ignored: Vec<&str> = self.extenders.iter().flat_map(ExtenderConfig::ignored_resources).collect();
        let with_ignored = |options: &ProfileOptions| {
            let mut options = options.clone();
            if !ignored.is_empty() {
                let fit = options.args.entry("NodeResourcesFit".into()).or_insert_with(|| json!({}));
                if let Some(fit) = fit.as_object_mut() {
                    let all = fit.get_or_insert_with("ignoredResources", || json!([]));
                    all.as_array_mut()
                        .into_iter()
                        .for_each(|all| all.extend(ignored.iter().map(|name| json!(name))));
                }
            }
            options
        };
        self.profiles
            .iter()
            .map(|options| {
                profile(&with_ignored(options)).map_err(|error| Error::Config(ConfigError::Profile(error)))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests;
