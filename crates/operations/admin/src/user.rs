//! `isopod user add|renew|list|remove`: expiring user kubeconfigs.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use isopod_installation::access::{Access, AccessFlags};
use isopod_membership::user_access::{self, Cluster, Login, RoleGrant};
use std::net::IpAddr;
use std::time::Duration;

/// Flags of `isopod user`.
#[derive(Args, Debug, Clone)]
pub struct UserArgs {
    #[command(flatten)]
    access: AccessFlags,
    #[command(subcommand)]
    command: UserCommand,
}

/// Subcommands of `isopod user`.
#[derive(Subcommand, Debug, Clone)]
enum UserCommand {
    /// Add a user and print their kubeconfig
    Add {
        /// User name: lowercase letters, digits, '-' and '.'
        name: String,
        /// Role to grant: view, edit, admin, cluster-admin or any other role
        #[arg(long, value_name = "ROLE")]
        role: String,
        /// Namespaces in which to grant the role
        #[arg(long, short, value_delimiter = ',', required_unless_present = "all_namespaces")]
        #[arg(value_name = "LIST")]
        namespace: Vec<String>,
        /// Grant the role in all namespaces and on cluster-scoped resources
        #[arg(long, short = 'A', conflicts_with = "namespace")]
        all_namespaces: bool,
        #[command(flatten)]
        kubeconfig: KubeconfigFlags,
    },
    /// Print a new kubeconfig for a user and revoke the previous one
    Renew {
        /// User name
        name: String,
        #[command(flatten)]
        kubeconfig: KubeconfigFlags,
    },
    /// List users with their roles and the expiry of their kubeconfigs
    List,
    /// Revoke a user's kubeconfig and remove their permissions
    Remove {
        /// User name
        name: String,
    },
}

/// Flags for the generated kubeconfig.
#[derive(Args, Debug, Clone)]
struct KubeconfigFlags {
    /// Lifetime of the kubeconfig, e.g. 30d or 12h; at least 10m
    #[arg(long = "for", default_value = "30d", value_name = "DURATION")]
    life: String,
    /// API server URL to write into the kubeconfig [default: the URL in the current kubeconfig, or the server's own
    /// address if that URL is a loopback address]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

/// Parses a duration, or a number of days such as `30d`.
fn life(text: &str) -> Result<Duration> {
    isopod_cli::flags::duration_or_days(text)
        .ok()
        .with_context(|| format!("--for: {text:?} is not a duration such as 30d or 12h"))
}

/// Whether the URL's host is a loopback address.
fn is_loopback(server: &str) -> bool {
    let Ok(url) = server.parse::<http::Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The kubeconfig's cluster entry.
async fn cluster(access: &Access, flags: &KubeconfigFlags) -> Result<Cluster> {
    let server = match &flags.server {
        Some(server) => server.clone(),
        None if is_loopback(&access.server) => user_access::address(&access.client).await?,
        None => access.server.clone(),
    };
    let (ca_certs, tls_server_name) = (access.ca_certificates.clone(), access.tls_server_name.clone());
    Ok(Cluster { server, ca_certs, tls_server_name })
}

fn print(name: &str, login: &Login, cluster: &Cluster) {
    print!("{}", user_access::kubeconfig(name, login, cluster));
    eprintln!("the kubeconfig of {name} expires at {}", login.end);
}

/// Formats roles as in `edit in shop`.
fn describe_roles(rights: &[RoleGrant]) -> String {
    let right = |right: &RoleGrant| match &right.namespace {
        Some(namespace) => format!("{} in {namespace}", right.role),
        None => format!("{} everywhere", right.role),
    };
    rights.iter().map(right).collect::<Vec<_>>().join(", ")
}

/// Runs the command.
pub fn run(args: UserArgs) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let access = args.access.open().await?;
        match args.command {
            UserCommand::Add { name, role, namespace, kubeconfig, .. } => {
                if namespace.iter().any(String::is_empty) {
                    bail!("--namespace: a name is empty; use --all-namespaces for all namespaces");
                }
                let (life, cluster) = (life(&kubeconfig.life)?, cluster(&access, &kubeconfig).await?);
                let login = user_access::add(&access.client, &name, &role, &namespace, life).await?;
                print(&name, &login, &cluster);
            }
            UserCommand::Renew { name, kubeconfig } => {
                let (life, cluster) = (life(&kubeconfig.life)?, cluster(&access, &kubeconfig).await?);
                let login = user_access::renew(&access.client, &name, life).await?;
                print(&name, &login, &cluster);
            }
            UserCommand::List => {
                println!("{:<20} {:<20} ROLES", "NAME", "EXPIRES");
                for person in user_access::list(&access.client).await? {
                    let end = person.end.as_deref().unwrap_or("-");
                    println!("{:<20} {end:<20} {}", person.name, describe_roles(&person.rights));
                }
            }
            UserCommand::Remove { name } => user_access::remove(&access.client, &name).await?,
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_parse_in_days_and_hours() {
        for (text, hours) in [("30d", Some(720)), ("12h", Some(12)), ("", None), ("d", None), ("-1d", None)] {
            assert_eq!(life(text).ok().map(|life| life.as_secs() / 3600), hours, "{text}");
        }
    }

    #[test]
    fn loopback_server_urls_are_recognized() {
        for (server, here) in [
            ("https://127.0.0.1:6443", true),
            ("https://[::1]:6443", true),
            ("https://localhost", true),
            ("https://10.0.0.1:6443", false),
            ("https://isopod.example", false),
        ] {
            assert_eq!(is_loopback(server), here, "{server}");
        }
    }
}
