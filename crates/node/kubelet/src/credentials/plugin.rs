//! Runs one credential provider plugin, which reads a `CredentialProviderRequest` and prints a
//! `CredentialProviderResponse`.
//!
//! Its stdout contains passwords and is never reported. Its stderr is.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::settings::Provider;

/// Why running a credential provider plugin failed. No variant holds its stdout, which may contain passwords.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExecError {
    #[error("failed to encode the request: {0}")]
    EncodeRequest(#[source] serde_json::Error),
    #[error("failed to start the plugin: {0}")]
    Spawn(#[source] std::io::Error),
    #[error("failed to wait for the plugin: {0}")]
    Wait(#[source] std::io::Error),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("{status}: {stderr}")]
    Exited { status: std::process::ExitStatus, stderr: String },
    #[error("the plugin's output is not a CredentialProviderResponse")]
    NoResponse,
    #[error("the response has an apiVersion other than {0}")]
    WrongVersion(String),
    #[error("the response's cacheDuration is not a duration")]
    InvalidCacheDuration,
}

/// Response size limit: enough for a few credentials with tokens of several kilobytes.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// How much of stderr is reported.
const STDERR_BYTES_MAX: u64 = 2_000;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request<'a> {
    pub(super) api_version: &'a str,
    pub(super) kind: &'a str,
    /// Without tag and digest.
    pub(super) image: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) service_account_token: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) service_account_annotations: &'a BTreeMap<String, String>,
}

/// The scope for which a response is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum CacheKeyType {
    Image,
    Registry,
    Global,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EncodedResponse {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    cache_key_type: CacheKeyType,
    cache_duration: Option<String>,
    auth: Option<BTreeMap<String, Login>>,
}

/// A username and password.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Login {
    pub(super) username: String,
    pub(super) password: String,
}

/// A validated `CredentialProviderResponse`.
#[derive(Clone)]
pub(super) struct Response {
    pub(super) cache_key_type: CacheKeyType,
    /// How long it may be cached; `None` uses the configured default.
    pub(super) cache_duration: Option<Duration>,
    /// Credentials by image pattern.
    pub(super) auth: BTreeMap<String, Login>,
}

/// The plugin's process group, which is killed if this is dropped before the plugin has exited.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // It may have just exited.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Runs a plugin.
///
/// # Errors
/// The plugin failed. The error never contains its stdout.
pub(super) async fn invoke(
    program: &Path,
    provider: &Provider,
    request: &Request<'_>,
    limit: Duration,
) -> Result<Response, ExecError> {
    let request = serde_json::to_vec(request).map_err(ExecError::EncodeRequest)?;
    isopod_files::trusted::check_entry(program).map_err(ExecError::Spawn)?;
    let mut command = Command::new(program);
    command.args(&provider.args).envs(provider.env.iter().map(|variable| (&variable.name, &variable.value)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(ExecError::Spawn)?;
    let mut group = Group(child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw));
    let (input, output, complaint) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let feed = async {
        // A plugin that has already failed reads nothing; its exit code reports that.
        if let Some(mut input) = input {
            let _ = input.write_all(&request).await;
        }
    };
    let talk = async {
        let read = (read(output, ANSWER_BYTES_MAX), read(complaint, STDERR_BYTES_MAX));
        let ((), printed, complaint) = tokio::join!(feed, read.0, read.1);
        (child.wait().await, printed, complaint)
    };
    let ended = tokio::time::timeout(limit, talk).await;
    let (status, printed, complaint) = ended.map_err(|_| ExecError::Timeout(limit))?;
    group.0 = None;
    let status = status.map_err(ExecError::Wait)?;
    if !status.success() {
        return Err(ExecError::Exited {
            status,
            stderr: String::from_utf8_lossy(&complaint).trim().to_owned(),
        });
    }
    parse_response(&printed, &provider.api_version)
}

/// Reads until EOF or the limit, then closes the pipe.
async fn read(from: Option<impl AsyncRead + Unpin>, bytes_max: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(from) = from {
        let _ = from.take(bytes_max).read_to_end(&mut bytes).await;
    }
    bytes
}

fn parse_response(printed: &[u8], version: &str) -> Result<Response, ExecError> {
    // The parser's error may quote a password.

    let answer: EncodedResponse = serde_json::from_slice(printed).map_err(|_| ExecError::NoResponse)?;
    if answer.kind != "CredentialProviderResponse" {
        return Err(ExecError::NoResponse);
    }
    if answer.api_version != version {
        return Err(ExecError::WrongVersion(version.to_owned()));
    }
    let cache_duration = answer.cache_duration.as_deref().map(isopod_api::duration::parse).transpose();
    let cache_duration = cache_duration.map_err(|_| ExecError::InvalidCacheDuration)?;
    Ok(Response {
        cache_key_type: answer.cache_key_type,
        cache_duration,
        auth: answer.auth.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

    async fn run(script: &str, limit: Duration) -> Result<Response, ExecError> {
        run_with(Path::new("/bin/sh"), script, limit).await
    }

    async fn run_with(shell: &Path, script: &str, limit: Duration) -> Result<Response, ExecError> {
        let provider: Provider = isopod_api::object::typed(&isopod_api::json!({
            "apiVersion": VERSION, "args": ["-c", script, "plugin"], "env": [{"name": "SECRET", "value": "s3cret"}],
        }))
        .unwrap();
        let none = BTreeMap::new();
        let request = Request {
            api_version: VERSION,
            kind: "CredentialProviderRequest",
            image: "r.example/a",
            service_account_token: "",
            service_account_annotations: &none,
        };
        invoke(shell, &provider, &request, limit).await
    }

    #[tokio::test]
    async fn a_plugin_that_other_users_can_write_is_not_run() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("plugin");
        std::fs::write(&path, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        let ran = run_with(&path, "", Duration::from_secs(60)).await;
        assert!(ran.is_err_and(|error| error.to_string().contains("chmod go-w")));
    }

    #[tokio::test]
    async fn plugin_responses_are_validated_without_leaking_secrets() {
        let long = Duration::from_secs(60);
        let answer = |rest: &str| {
            format!("echo '{{\"kind\":\"CredentialProviderResponse\",\"apiVersion\":\"{VERSION}\",{rest}}}'")
        };
        let script = "read asked; [ \"$asked\" = '{\"apiVersion\":\"credentialprovider.kubelet.k8s.io/v1\",\
            \"kind\":\"CredentialProviderRequest\",\"image\":\"r.example/a\"}' ] || exit 3\n";
        // The request has no trailing newline.
        let script = script.replace("read asked;", "asked=$(cat);");
        let good = answer(
            "\"cacheKeyType\":\"Registry\",\"auth\":{\"r.example\":{\"username\":\"u\",\"password\":\"p\"}}",
        );
        let said = run(&format!("{script}{good}"), long).await.map_err(|error| panic!("{error}")).unwrap();
        assert_eq!((said.cache_key_type, said.cache_duration), (CacheKeyType::Registry, None));
        assert_eq!(said.auth["r.example"].password, "p");
        for (script, want) in [
            ("echo $SECRET".to_owned(), "the plugin's output is not"),
            ("echo '{\"auth\": \"s3cret\"}'".to_owned(), "the plugin's output is not"),
            (answer("\"cacheKeyType\":\"Planet\""), "the plugin's output is not"),
            (answer("\"cacheKeyType\":\"Image\",\"cacheDuration\":\"soon\""), "the response's cacheDuration"),
            (
                answer("\"cacheKeyType\":\"Image\"").replace("io/v1", "io/v1beta1"),
                "the response has an apiVersion other than",
            ),
            ("exec yes".to_owned(), "signal: 13"),
            ("echo $SECRET; echo no key >&2; exit 4".to_owned(), "exit status: 4: no key"),
        ] {
            let Err(error) = run(&script, long).await.map_err(|e| e.to_string()) else {
                panic!("{script} is fine")
            };
            assert!(error.starts_with(want) && !error.contains("s3cret"), "{script}: {error}");
        }
    }

    #[tokio::test]
    async fn hung_plugin_is_killed_with_its_child_processes() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        let script = format!("sleep 1000 & echo $! > {0}.new; mv {0}.new {0}; wait", file.display());
        let mut limit = Duration::from_millis(100);
        // A busy machine may not have started it by then.
        while !file.exists() {
            let Err(error) = run(&script, limit).await.map_err(|e| e.to_string()) else {
                panic!("an answer")
            };
            assert!(error.starts_with("no response within"), "{error}");
            limit *= 2;
        }
        let pid: i32 = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
        let state = || std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The process that inherits it may not have reaped it yet.
        while !(state().is_empty() || state().contains(") Z ")) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
