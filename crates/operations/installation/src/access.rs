//! Selects the cluster and the user for a CLI command, in the same way as kubectl.

use futures::future::LocalBoxFuture;
use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use isopod_cli::suggestion::did_you_mean;
use isopod_host::name_service::users::User;
use isopod_membership::user_kubeconfig::Files;
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::directories::Directories;
use crate::role::Role;

/// Flags that select a kubeconfig and its context.
#[derive(Args, Debug, Clone)]
pub struct AccessFlags {
    /// Kubeconfig that selects the cluster and the user [default: $KUBECONFIG, else ~/.kube/config, else the admin
    /// kubeconfig in <data-dir>]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten)]
    directories: Directories,
}

/// A connection to the API server.
pub struct Access {
    /// Has the identity of the kubeconfig's user.
    pub client: isopod_client::Client,
    /// The server's URL, without a trailing slash.
    pub server: String,
    /// The namespace of the context, or `default`.
    pub namespace: String,
    /// The kubeconfig's CA certificates, in DER.
    pub ca_certificates: Vec<Vec<u8>>,
    /// The name to verify in the server's certificate, if it differs from the URL's host.
    pub tls_server_name: Option<String>,
    /// The user's bearer token, if the kubeconfig has one.
    pub token: Option<String>,
}

impl AccessFlags {
    #[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
    fn files(&self) -> Result<Vec<PathBuf>> {
        if let Some(path) = &self.kubeconfig {
            return Ok(vec![path.clone()]);
        }
        let named = env::var_os("KUBECONFIG").unwrap_or_default();
        let named: Vec<PathBuf> = env::split_paths(&named).filter(|path| path.is_file()).collect();
        if !named.is_empty() {
            return Ok(named);
        }
        let own = env::home_dir().map(|home| home.join(".kube/config"));
        let admin = crate::admin::kubeconfig(&self.directories.data_dir);
        match own.into_iter().chain([admin]).find(|path| path.is_file()) {
            Some(path) => Ok(vec![path]),
            None => {
                let is_agent = matches!(Role::of(&self.directories.data_dir), Ok(Role::Agent(_)));
                bail!(
                    "no kubeconfig found: {}",
                    kubeconfig_advice(is_agent, nix::unistd::geteuid().is_root())
                )
            }
        }
    }

    /// Reads the kubeconfig. Sends no request.
    pub fn open(&self) -> LocalBoxFuture<'_, Result<Access>> {
        Box::pin(async move {
            let mut merged = Kubeconfig::default();
            for path in self.files()? {
                merged = merged
                    .merge(isopod_client::read_user_kubeconfig(&path)?)
                    .context("failed to merge kubeconfigs")?;
            }
            check_context(&merged, self.context.as_deref())?;
            let options = KubeConfigOptions { context: self.context.clone(), ..KubeConfigOptions::default() };
            let mut config = kube::Config::from_custom_kubeconfig(merged, &options)
                .await
                .context("failed to load the kubeconfig")?;
            // The API server is reached directly, whatever proxy the environment names for other traffic.
            config.proxy_url = None;
            let user = serde_json::to_value(&config.auth_info)
                .context("failed to read the kubeconfig's credentials")?;
            let mut token = user["token"].as_str().map(str::to_owned);
            if let (None, Some(path)) = (&token, user["tokenFile"].as_str()) {
                let text = std::fs::read_to_string(path).with_context(|| format!("failed to read {path}"))?;
                token = Some(text.trim().to_owned());
            }
            let server = config.cluster_url.to_string().trim_end_matches('/').to_owned();
            let ca_certificates = config.root_cert.clone().unwrap_or_default();
            let tls_server_name = config.tls_server_name.clone();
            isopod_client::Component::Command.identify(&mut config);
            let client = isopod_client::connect::unmeasured(&config)
                .with_context(|| format!("failed to create a client for {server}"))?;
            Ok(Access {
                client,
                server,
                namespace: config.default_namespace,
                ca_certificates,
                tls_server_name,
                token,
            })
        })
    }
}

fn kubeconfig_advice(is_agent: bool, is_root: bool) -> &'static str {
    match (is_agent, is_root) {
        (true, _) => "this machine is an agent, so run this command on a server, or pass --kubeconfig",
        (false, true) => "pass --kubeconfig, or start a cluster with `isopod up`",
        (false, false) => {
            "pass --kubeconfig, use sudo to read the local server's admin kubeconfig, or start a cluster with \
             `isopod up`"
        }
    }
}

/// Fails unless the kubeconfig has the context of `--context`, or else its current one.
fn check_context(kubeconfig: &Kubeconfig, flag: Option<&str>) -> Result<()> {
    let names = || kubeconfig.contexts.iter().map(|context| context.name.as_str());
    let next = match names().next() {
        Some(_) => "; pass --context with a name from `kubectl config get-contexts`",
        None => "; `isopod up` and `isopod cluster create` add one, or pass --kubeconfig",
    };
    match flag.or(kubeconfig.current_context.as_deref()).filter(|name| !name.is_empty()) {
        Some(wanted) if names().any(|name| name == wanted) => Ok(()),
        Some(wanted) => {
            let typo = did_you_mean(wanted, names());
            bail!("the kubeconfig has no context {wanted:?}{}", typo.as_deref().unwrap_or(next))
        }
        None => bail!("the kubeconfig has no current context{next}"),
    }
}

/// The files in which the user's kubectl may look for contexts.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub fn user_files(admin: &Path) -> Files {
    Files::new(&std::env::var_os("KUBECONFIG").unwrap_or_default(), std::env::home_dir(), admin)
}

/// The kubeconfig of the user who has become root with sudo or doas. A rootless cluster is another user's own.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub fn invoker_files(data_dir: &Path) -> Option<Files> {
    if !nix::unistd::geteuid().is_root() || data_dir.join(crate::data_dir::ROOTLESS).exists() {
        return None;
    }
    let user = match env::var("SUDO_UID") {
        Ok(uid) => User::with_uid(uid.parse().ok()?),
        Err(_) => User::named(&env::var("DOAS_USER").ok()?),
    };
    // Files in it get the directory's owner, and that of a system account may be everybody's, such as `/`.
    let is_own = |user: &User| user.uid != 0 && user.home.metadata().is_ok_and(|home| home.uid() == user.uid);
    Some(Files::single(user.filter(is_own)?.home.join(".kube/config")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::config::NamedContext;

    #[test]
    fn a_missing_context_names_the_next_step() {
        let contexts = vec![NamedContext { name: "isopod".to_owned(), ..NamedContext::default() }];
        let kubeconfig = Kubeconfig { contexts, ..Kubeconfig::default() };
        let error = |kubeconfig, flag| check_context(kubeconfig, flag).expect_err("no context").to_string();
        assert!(check_context(&kubeconfig, Some("isopod")).is_ok());
        assert!(error(&kubeconfig, Some("isopdo")).ends_with("did you mean `isopod`?"));
        assert!(error(&kubeconfig, None).contains("no current context; pass --context"));
        let empty = Kubeconfig::default();
        assert!(error(&empty, None).contains("`isopod up`"));
    }

    #[test]
    fn advice_for_a_missing_kubeconfig_fits_the_machine_and_the_user() {
        let agent = kubeconfig_advice(true, true);
        assert!(agent.contains("on a server") && !agent.contains("isopod up"));
        assert!(
            kubeconfig_advice(false, false).contains("sudo")
                && !kubeconfig_advice(false, true).contains("sudo")
        );
    }
}
