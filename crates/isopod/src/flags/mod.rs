//! The flags of `isopod server`, `up`, `check` and `agent`, each declared once.
//!
//! A flag is one field of a struct in this folder: its name, type, default, help (the doc comment) and heading.
//! Everything else is derived from clap's description of that field: `--help`, the key in the `--config` file
//! ([`config_file`]), what `isopod up` passes to a server and what an agent saves ([`FlagValues`]), and
//! `docs/command-line.md`. The code that needs the value reads the field, e.g. `config.flags.https_port`.
//!
//! | struct | commands |
//! |---|---|
//! | [`ServerArgs`] | `server`, `up`, `check` |
//! | [`ApiFlags`] | those and `kube-apiserver` |
//! | [`TlsFlags`] | those, `kube-scheduler`, `kube-controller-manager`, `agent` and `kubelet` |
//! | [`NodeFlags`] | `server`, `up`, `check`, `agent`, `kubelet` |
//! | [`NodeNetworkFlags`], [`ComponentFlags`], [`LogFlags`] | `server`, `up`, `check`, `agent` |
//! | [`ProxyFlags`] | those and `kube-proxy` |
//! | [`WorkerFlags`] | `agent`, `kubelet` |
//!
//! The field's type decides how the flag is handled:
//!
//! - A `bool` is declared with [`switch = DEFAULT`](Switch::switch).
//! - A `PathBuf` is made absolute when it is passed on or saved.
//! - A `visible_alias` is k3s's name for the flag, and is a key in the file too.
//! - A `Vec` is a list, or one string, in the file. A value on the command line replaces the whole list.
//! - A constant default is a `default_value`. A computed one is an `Option` whose help ends in `[default: …]`.

mod api;
mod audit_webhook;
pub(crate) mod component_args;
mod components;
pub(crate) mod config_file;
mod default_file;
mod directories;
mod disable;
mod identity;
mod images;
mod ingress;
mod kubeconfig;
mod node;
mod node_network;
mod proxy;
mod registration;
mod remote_upgrade;
mod requests;
mod rootless;
mod server;
mod service_accounts;
#[cfg(test)]
pub(crate) mod tests;
mod tls;
mod values;

use clap::{Arg, ArgAction, Args};

pub(crate) use api::ApiFlags;
pub(crate) use components::{CRI_SOCKET, ComponentFlags, RuntimeEndpoints, snapshotter};
pub(crate) use default_file::DefaultFile;
pub(crate) use directories::{DATA_DIR, Directories, RUN_DIR};
pub(crate) use images::RegistryFlags;
pub(crate) use node::{NodeFlags, WorkerFlags};
pub(crate) use node_network::{NodeNetworkFlags, Overlay, proxy_mode};
pub(crate) use proxy::ProxyFlags;
pub(crate) use remote_upgrade::RemoteUpgradeFlags;
pub(crate) use rootless::{ROOTLESS_RUN_DIR, RootlessFlags, is_in_rootless_namespaces};
pub(crate) use server::ServerArgs;
pub(crate) use tls::TlsFlags;
pub(crate) use values::{FlagValues, ParsedFlags, TOKEN_FLAGS};

/// Declares boolean flags in Go's syntax: `--flag` or `--flag=false`, never `--flag false`.
pub(crate) trait Switch {
    /// For a `bool` field: `#[arg(long, switch = true)]` is on by default.
    fn switch(self, default: bool) -> Self;
    /// For an `Option<bool>` field, whose default is computed: `#[arg(long, optional_switch())]`.
    fn optional_switch(self) -> Self;
}

impl Switch for Arg {
    fn switch(self, default: bool) -> Self {
        self.optional_switch().default_value(if default { "true" } else { "false" })
    }

    fn optional_switch(self) -> Self {
        let optional = self.action(ArgAction::Set).num_args(0..=1).require_equals(true);
        optional.default_missing_value("true").value_name("BOOL")
    }
}

/// One occurrence of a flag whose comma-separated items belong together, such as the two CIDRs of a dual-stack cluster.
/// The configuration file accepts a string or a list for it.
#[derive(Debug, Clone)]
pub(crate) struct CommaSeparated(pub(crate) String);

impl From<String> for CommaSeparated {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// Logging flags.
#[derive(Args, Debug, Clone)]
pub(crate) struct LogFlags {
    /// Log level (error, warn, info or debug), or a filter such as isopod_kubelet=debug
    #[arg(long, default_value = "info", value_name = "FILTER")]
    pub(crate) log_level: String,
}
