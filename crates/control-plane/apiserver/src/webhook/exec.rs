//! Credential plugins: the `exec` entry of a webhook's kubeconfig names a command that prints a token or a certificate.
//!
//! As in client-go, the command runs for the first call, and again once its credential has expired or the webhook has
//! answered 401. It gets the server's environment and standard error, and no terminal.
#![allow(clippy::disallowed_types, reason = "the deadline is that of the program's caller")]

use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use http::HeaderValue;
use isopod_api::object::typed;
use isopod_api::{Value, json, yaml};
use isopod_client::{Clock as _, SystemClock};
use isopod_pki::Leaf;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use crate::trust::ShownCertificate;

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
/// The maximum output of a plugin. A certificate chain with its key has a few kilobytes.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Why a plugin gives no credential. Messages never quote its output.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExecError {
    #[error("{0}")]
    Settings(String),
    #[error("executable {command}: {error}{hint}")]
    Run { command: String, error: std::io::Error, hint: String },
    #[error("executable {command} failed with {status}")]
    Failed { command: String, status: ExitStatus },
    #[error("the plugin did not print an ExecCredential of version {0}")]
    Output(String),
    #[error("the plugin returned neither a valid token nor a certificate with its key")]
    Incomplete,
    #[error("the plugin's certificate: {0}")]
    Certificate(isopod_pki::Error),
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Settings {
    api_version: String,
    command: String,
    args: Vec<String>,
    env: Vec<Variable>,
    install_hint: String,
    interactive_mode: String,
    provide_cluster_info: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExecCredential {
    api_version: String,
    status: ExecCredentialStatus,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExecCredentialStatus {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

/// What is kept of a plugin's output, besides the certificate.
struct Credential {
    header: Option<HeaderValue>,
    expires: Option<Timestamp>,
}

/// A credential plugin with its current credential.
pub(super) struct ExecPlugin {
    settings: Settings,
    /// The value of `KUBERNETES_EXEC_INFO`.
    input: String,
    /// The certificate for new connections, once the plugin has returned one.
    pub(super) certificate: Arc<ShownCertificate>,
    /// Locked while the command runs, so that concurrent calls share one run.
    current: tokio::sync::Mutex<Option<Credential>>,
}

/// Prints neither arguments nor variables, which may be secret.
impl std::fmt::Debug for ExecPlugin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ExecPlugin({})", self.settings.command)
    }
}

impl ExecPlugin {
    /// Reads a user's `exec` entry. `cluster` describes the webhook to a plugin that asks for it.
    pub(super) fn new(exec: &Value, cluster: &Value) -> Result<ExecPlugin, ExecError> {
        let invalid = |why: &str| ExecError::Settings(why.to_owned());
        let settings: Settings = typed(exec).map_err(|_| invalid("a field has the wrong type"))?;
        if !VERSIONS.contains(&settings.api_version.as_str()) {
            return Err(invalid(&format!("invalid apiVersion {:?}", settings.api_version)));
        }
        if settings.command.is_empty() {
            return Err(invalid("command must be specified"));
        }
        if settings.interactive_mode == "Always" {
            return Err(invalid("interactiveMode is Always, but a server has no terminal"));
        }
        if settings.command.contains('/') {
            isopod_files::trusted::check(settings.command.as_ref())
                .map_err(|error| invalid(&error.to_string()))?;
        }
        let mut input = json!({"kind": "ExecCredential", "apiVersion": settings.api_version, "spec": {"interactive": false}});
        if settings.provide_cluster_info {
            input["spec"]["cluster"] = cluster.clone();
        }
        let certificate = ShownCertificate::awaited();
        Ok(ExecPlugin {
            settings,
            input: input.to_string(),
            certificate,
            current: tokio::sync::Mutex::default(),
        })
    }

    /// The `Authorization` header, if the credential has a token. Calls `replaced` if there is a new certificate.
    pub(super) async fn authorization(
        &self,
        replaced: impl FnOnce(),
    ) -> Result<Option<HeaderValue>, ExecError> {
        let mut current = self.current.lock().await;
        if let Some(credential) = &*current
            && credential.expires.is_none_or(|end| SystemClock.now() < end)
        {
            return Ok(credential.header.clone());
        }
        let status = self.run().await?;
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        let header = non_empty(status.token).map(|token| HeaderValue::from_str(&format!("Bearer {token}")));
        let mut header = header.transpose().map_err(|_| ExecError::Incomplete)?;
        header.iter_mut().for_each(|header| header.set_sensitive(true));
        let expires = status.expiration_timestamp.map(|text| text.parse::<Timestamp>()).transpose();
        let expires = expires.map_err(|_| ExecError::Output(self.settings.api_version.clone()))?;
        match (non_empty(status.client_certificate_data), non_empty(status.client_key_data)) {
            (Some(certificate_pem), Some(key_pem)) => {
                self.certificate
                    .replace(&Leaf { certificate_pem, key_pem })
                    .map_err(ExecError::Certificate)?;
                replaced();
            }
            (None, None) if header.is_some() => {}
            _ => return Err(ExecError::Incomplete),
        }
        *current = Some(Credential { header: header.clone(), expires });
        Ok(header)
    }

    /// Drops the credential whose header the webhook has refused, unless it has been replaced already.
    pub(super) async fn refused(&self, header: Option<&HeaderValue>) {
        self.current.lock().await.take_if(|credential| credential.header.as_ref() == header);
    }

    /// Runs the command. It is killed if the call to the webhook times out.
    async fn run(&self) -> Result<ExecCredentialStatus, ExecError> {
        let Settings { api_version, command, args, env, install_hint, .. } = &self.settings;
        let failed = |error: std::io::Error| {
            let is_hinted = error.kind() == std::io::ErrorKind::NotFound && !install_hint.is_empty();
            let hint = if is_hinted { format!("; {install_hint}") } else { String::new() };
            ExecError::Run { command: command.clone(), error, hint }
        };
        let mut process = Command::new(command);
        process
            .args(args)
            .envs(env.iter().map(|variable| (&variable.name, &variable.value)))
            .env("KUBERNETES_EXEC_INFO", &self.input)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = isopod_files::blocking::run(|| process.spawn()).map_err(failed)?;
        let mut output = Vec::new();
        if let Some(stdout) = child.stdout.take() {
            stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.map_err(failed)?;
        }
        let status = child.wait().await.map_err(failed)?;
        if !status.success() {
            return Err(ExecError::Failed { command: command.clone(), status });
        }
        let printed = yaml::from_slice::<ExecCredential>(&output).ok();
        let printed = printed.filter(|printed| printed.api_version == *api_version);
        printed.map(|printed| printed.status).ok_or_else(|| ExecError::Output(api_version.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plugin(script: &str, status: &Value) -> ExecPlugin {
        let output = json!({"apiVersion": VERSIONS[0], "kind": "ExecCredential", "status": status});
        let exec = json!({"apiVersion": VERSIONS[0], "command": "sh", "args": ["-c", script], "provideClusterInfo": true,
            "env": [{"name": "OUTPUT", "value": output.to_string()}]});
        ExecPlugin::new(&exec, &json!({"server": "https://hook.example"})).unwrap()
    }

    const PRINT: &str = "printf %s \"$OUTPUT\"";

    #[tokio::test]
    async fn a_token_is_kept_until_it_expires_or_is_refused() {
        // Each run has another process ID.
        let script = format!("{PRINT} | sed s/PID/$$/");
        for (expiry, is_kept) in
            [(None, true), (Some("2200-01-01T00:00:00Z"), true), (Some("2000-01-01T00:00:00Z"), false)]
        {
            let plugin = plugin(&script, &json!({"token": "PID", "expirationTimestamp": expiry}));
            let header = async || plugin.authorization(|| panic!("no certificate")).await.unwrap().unwrap();
            let (first, second) = (header().await, header().await);
            assert!(first.is_sensitive() && first.as_bytes().starts_with(b"Bearer "));
            assert_eq!(first == second, is_kept, "{expiry:?}");
            plugin.refused(Some(&second)).await;
            assert_ne!(header().await, second);
        }
    }

    #[tokio::test]
    async fn a_plugin_gets_the_cluster_and_may_return_a_certificate() {
        let leaf = crate::authn::tests_support::pki().0.admin;
        let status = json!({"clientCertificateData": leaf.certificate_pem, "clientKeyData": leaf.key_pem});
        let plugin =
            plugin(&format!("echo \"$KUBERNETES_EXEC_INFO\" | grep -q hook.example && {PRINT}"), &status);
        let mut is_replaced = false;
        assert_eq!(plugin.authorization(|| is_replaced = true).await.unwrap(), None);
        assert!(is_replaced && plugin.certificate.current().is_some());
    }

    #[tokio::test]
    async fn the_failure_of_a_plugin_does_not_show_its_output() {
        for (script, status, why) in [
            ("echo s3cret; exit 3", json!({}), "failed with exit status: 3"),
            ("echo s3cret", json!({}), "did not print an ExecCredential"),
            (PRINT, json!({}), "neither a valid token"),
            (PRINT, json!({"token": "s3cret", "clientKeyData": "s3cret"}), "neither a valid token"),
        ] {
            let error = plugin(script, &status).authorization(|| {}).await.unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("s3cret"), "{error}");
        }
    }
}
