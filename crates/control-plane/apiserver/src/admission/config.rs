//! Which admission plugins run, and their settings from `--admission-control-config-file`.
//!
//! Unlike upstream, a section for an unknown plugin, or for one that takes no configuration, is an error, so that a typo
//! cannot silently disable a policy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_api::object::typed;
use isopod_api::{Value, yaml};
use isopod_apiserver_core::admission::{
    OFF_BY_DEFAULT, Settings, SettingsError, Shells, decode_versioned, in_order,
};
use serde::Deserialize;

use super::image_policy::{self, ImageBackend, ImagePolicySection};
use crate::webhook::{KubeconfigError, WebhookUsers};

/// Upstream's plugins that would do nothing here: one is empty, and the other needs a feature gate that isopod lacks.
const INERT: [&str; 2] = ["AlwaysAdmit", "JobValidation"];
/// Upstream's plugins that isopod lacks, and that do nothing there without an alpha feature gate.
const UNSUPPORTED: [&str; 1] = ["PodGroupProtection"];

/// An unusable configuration of admission.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ConfigError {
    #[error("--{flag}: unknown plugin {name:?}; known plugins: {}", names().join(", "))]
    UnknownPlugin { flag: &'static str, name: String },
    #[error("--enable-admission-plugins and --disable-admission-plugins both contain {0}")]
    EnabledAndDisabled(String),
    #[error("failed to read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("failed to parse {}", path.display())]
    Parse { path: PathBuf, source: yaml::Error },
    #[error("plugin {name}")]
    Plugin { name: String, source: Box<ConfigError> },
    #[error("--enable-admission-plugins: {0} needs a section in --admission-control-config-file")]
    NotConfigured(&'static str),
    #[error("no such plugin")]
    UnknownSection,
    #[error("kubeConfigFile must be an absolute file path")]
    RelativeKubeconfig,
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

/// Configuration of admission.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Plugins that run in addition to the default ones, by upstream's names.
    pub enabled: Vec<String>,
    /// Disabled plugins. The checks of RBAC escalation and of ResourceClaims are not plugins and cannot be disabled.
    pub disabled: Vec<String>,
    /// The settings of the plugins.
    pub settings: Settings,
    pub(super) mutating_users: WebhookUsers,
    pub(super) validating_users: WebhookUsers,
    pub(super) image_backend: Option<Arc<ImageBackend>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct AdmissionConfiguration {
    plugins: Vec<PluginSection>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PluginSection {
    name: String,
    path: String,
    configuration: Value,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct WebhookSection {
    kube_config_file: String,
}

impl Config {
    /// Whether a plugin runs.
    pub fn is_enabled(&self, plugin: &str) -> bool {
        let named = |list: &[String]| list.iter().any(|name| name == plugin);
        let is_default = !OFF_BY_DEFAULT.contains(&plugin) && !UNSUPPORTED.contains(&plugin);
        (is_default || named(&self.enabled)) && !named(&self.disabled)
    }

    /// Checks the lists of plugins.
    ///
    /// # Errors
    /// If a name is unknown or in both lists.
    pub fn validate(&self) -> Result<(), ConfigError> {
        for (flag, list) in
            [("enable-admission-plugins", &self.enabled), ("disable-admission-plugins", &self.disabled)]
        {
            if let Some(name) = list.iter().find(|name| !is_known(name)) {
                return Err(ConfigError::UnknownPlugin { flag, name: name.clone() });
            }
        }
        for name in &self.enabled {
            if self.disabled.contains(name) {
                return Err(ConfigError::EnabledAndDisabled(name.clone()));
            }
            if UNSUPPORTED.contains(&name.as_str()) {
                tracing::warn!(plugin = name, "admission plugin is not implemented and has no effect");
            }
        }
        Ok(())
    }

    /// Checks that the enabled plugins have the settings that they need.
    ///
    /// # Errors
    /// If ImagePolicyWebhook has no backend.
    pub fn check_complete(&self) -> Result<(), ConfigError> {
        if self.is_enabled(image_policy::NAME) && self.image_backend.is_none() {
            return Err(ConfigError::NotConfigured(image_policy::NAME));
        }
        Ok(())
    }

    /// Applies the sections of an `AdmissionConfiguration` for the enabled plugins, and the files that they name.
    ///
    /// # Errors
    /// If a file cannot be read or is invalid.
    pub fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let document = read(path)?;
        // The files of these plugins are older than `AdmissionConfiguration`, and are accepted in its place.
        let legacy =
            [("PodNodeSelector", "podNodeSelectorPluginConfig"), (image_policy::NAME, "imagePolicy")];
        let legacy: Vec<PluginSection> = legacy
            .into_iter()
            .filter(|(_, field)| document["kind"].is_null() && document.get(*field).is_some())
            .map(|(name, field)| PluginSection {
                name: name.to_owned(),
                path: String::new(),
                configuration: isopod_api::json!({(field): document[field]}),
            })
            .collect();
        let mut sections = if !legacy.is_empty() {
            legacy
        } else {
            let versions = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
            let kinds = versions.map(|version| (version, "AdmissionConfiguration"));
            decode_versioned::<AdmissionConfiguration>(&document, &kinds)?.plugins
        };
        // The first section for a plugin counts.
        let mut seen = std::collections::HashSet::new();
        sections.retain(|section| seen.insert(section.name.clone()));
        let directory = path.parent().unwrap_or(Path::new(""));
        sections.iter().try_for_each(|section| {
            self.apply(section, directory).map_err(|source| ConfigError::Plugin {
                name: section.name.clone(),
                source: Box::new(source),
            })
        })
    }

    fn apply(&mut self, section: &PluginSection, directory: &Path) -> Result<(), ConfigError> {
        let name = section.name.as_str();
        if !is_known(name) {
            return Err(ConfigError::UnknownSection);
        }
        if !self.is_enabled(name) {
            tracing::warn!(
                plugin = name,
                "ignoring the configuration of an admission plugin that is not enabled"
            );
            return Ok(());
        }
        let document = match (&section.configuration, section.path.as_str()) {
            (Value::Null, "") => return Ok(()),
            (Value::Null, path) => read(&directory.join(path))?,
            (inline, _) => inline.clone(),
        };
        match name {
            "MutatingAdmissionWebhook" => self.mutating_users = webhook_users(&document)?,
            "ValidatingAdmissionWebhook" => self.validating_users = webhook_users(&document)?,
            image_policy::NAME => {
                let section: ImagePolicySection =
                    typed(&document["imagePolicy"]).map_err(SettingsError::Decode)?;
                self.image_backend = Some(Arc::new(ImageBackend::new(&section, section.durations()?)?));
            }
            _ => self.settings.configure(name, &document)?,
        }
        Ok(())
    }
}

fn read(path: &Path) -> Result<Value, ConfigError> {
    let bytes = isopod_trusted_file::read(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    yaml::from_slice(&bytes).map_err(|source| ConfigError::Parse { path: path.to_owned(), source })
}

fn webhook_users(document: &Value) -> Result<WebhookUsers, ConfigError> {
    let kinds = [
        ("apiserver.config.k8s.io/v1", "WebhookAdmissionConfiguration"),
        ("apiserver.config.k8s.io/v1alpha1", "WebhookAdmission"),
    ];
    let section: WebhookSection = decode_versioned(document, &kinds)?;
    match Path::new(&section.kube_config_file) {
        path if path.as_os_str().is_empty() => Ok(WebhookUsers::default()),
        path if path.is_absolute() => Ok(WebhookUsers::read(path)?),
        _ => Err(ConfigError::RelativeKubeconfig),
    }
}

fn is_known(plugin: &str) -> bool {
    names().contains(&plugin) || INERT.contains(&plugin) || UNSUPPORTED.contains(&plugin)
}

/// The names of the implemented plugins.
fn names() -> Vec<&'static str> {
    let shells = Shells {
        namespace_auto_provision: "NamespaceAutoProvision",
        node_requests: "NodeRestriction",
        image_policy: image_policy::NAME,
        event_rate_limit: "EventRateLimit",
        owner_references: "OwnerReferencesPermissionEnforcement",
        certificate_approval: "CertificateApproval",
        certificate_signing: "CertificateSigning",
        cluster_trust_bundle_attest: "ClusterTrustBundleAttest",
        certificate_subject_restriction: "CertificateSubjectRestriction",
        mutating_policy: "MutatingAdmissionPolicy",
        mutating_webhook: "MutatingAdmissionWebhook",
        validating_policy: "ValidatingAdmissionPolicy",
        validating_webhook: "ValidatingAdmissionWebhook",
        resource_quota: "ResourceQuota",
    };
    let mut names = in_order(|plugin| plugin.name, shells);
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::error_chain::with_causes;

    #[test]
    fn admission_plugin_names_are_unique() {
        let mut names = names();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
        assert!(OFF_BY_DEFAULT.iter().all(|name| names.contains(name)));
    }

    #[test]
    fn enabled_and_disabled_plugin_lists_are_validated_and_applied() {
        let config = |enabled: &str, disabled: &str| {
            let list = |names: &str| names.split_whitespace().map(str::to_owned).collect();
            Config { enabled: list(enabled), disabled: list(disabled), ..Config::default() }
        };
        let valid = config("AlwaysPullImages AlwaysAdmit PodGroupProtection", "ImagePolicyWebhook Priority");
        valid.validate().expect("upstream's names");
        let enabled = ["AlwaysPullImages", "PodResizeValidator", "PodNodeSelector", "Priority"]
            .map(|name| valid.is_enabled(name));
        assert_eq!(enabled, [true, true, false, false]);
        for (enabled, disabled, why) in [
            ("", "Typo", "--disable-admission-plugins: unknown plugin"),
            ("Priority", "Priority", "both contain Priority"),
        ] {
            assert!(config(enabled, disabled).validate().expect_err(why).to_string().contains(why));
        }
    }

    #[test]
    fn plugin_configuration_is_read_inline_or_from_a_file() {
        const HEAD: &str =
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n- ";
        let directory = tempfile::tempdir().expect("a directory");
        let limits = |qps: u32| {
            let kind = "apiVersion: eventratelimit.admission.k8s.io/v1alpha1, kind: Configuration";
            format!("{{{kind}, limits: [{{type: Server, qps: {qps}, burst: 1}}]}}")
        };
        std::fs::write(directory.path().join("events.yaml"), limits(7)).expect("written");
        let outcome = |text: String| {
            let (path, mut config) = (directory.path().join("admission.yaml"), Config::default());
            std::fs::write(&path, text).expect("written");
            config.read_file(&path).map_or_else(
                |error| with_causes(&error),
                |()| format!("qps {}", config.settings.event_limits[0].qps),
            )
        };
        let webhook = "{apiVersion: apiserver.config.k8s.io/v1, kind: WebhookAdmissionConfiguration, kubeConfigFile: a}";
        for (section, expected) in [
            ("{name: EventRateLimit, path: events.yaml}".to_owned(), "qps 7"),
            (format!("{{name: EventRateLimit, path: events.yaml, configuration: {}}}", limits(9)), "qps 9"),
            ("{name: PodNodeSelector, path: missing.yaml}".to_owned(), "qps 200"),
            ("{name: PodSecurity, path: missing.yaml}".to_owned(), "plugin PodSecurity: failed to read"),
            ("{name: PodSecurty, path: events.yaml}".to_owned(), "plugin PodSecurty: no such plugin"),
            ("{name: PodSecurity, config: {}}".to_owned(), "unknown field `config`"),
            (
                format!("{{name: MutatingAdmissionWebhook, configuration: {webhook}}}"),
                "must be an absolute file path",
            ),
        ] {
            let outcome = outcome(format!("{HEAD}{section}"));
            assert!(outcome.contains(expected), "{section}: {outcome}");
        }
        assert_eq!(outcome("podNodeSelectorPluginConfig: {a: b=c}".to_owned()), "qps 200");
        assert!(outcome("plugins: []".to_owned()).contains("expected kind AdmissionConfiguration"));
    }
}
