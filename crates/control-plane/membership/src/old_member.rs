//! Checks that a machine can join a cluster again, before it gives up its identity, and removes a server's old member.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_client::{Clock, SystemClock};
use isopod_kv::grpc::TlsConfig;
use isopod_pki::shared::Settings;

use crate::error::{Context, Error, refused};
use crate::group::{Group, RETRY, client_tls, host_of};
use crate::join_request::{self, Join};
use crate::joined::settings_object;
use crate::members::{self, BUSY_STATUS_TIME_MAX, Health, MemberState};
use crate::shared_secret::Joiner;

/// Timeout for the member list, which needs quorum.
const LIST_TIME_MAX: Duration = Duration::from_secs(15);

/// Checks that the server answers, and accepts the token for a node.
///
/// # Errors
/// It does not.
pub fn check_node_token(join: &Join) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move { settings_object(&join.server, &join.token(Joiner::Node).await?).await.map(drop) })
}

/// A cluster that a server can join again.
pub struct TargetCluster {
    /// The settings that the server must have.
    pub settings: Settings,
    members: Vec<MemberState>,
    /// The server's earlier member.
    old: Option<MemberState>,
    tls: TlsConfig,
}

impl TargetCluster {
    /// Asks the cluster whether the server `name` can join. It writes the cluster's keys into the directory `scratch`,
    /// and changes nothing else.
    ///
    /// # Errors
    /// The token is refused, the cluster has no quorum, or the old member cannot be removed.
    pub fn inspect<'a>(
        join: &'a Join,
        name: &'a str,
        scratch: &'a Path,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let bundle = join_request::bundle(join).await?;
            bundle.install(scratch)?;
            // Only the client certificates are used.
            let config = isopod_pki::Config {
                directory: scratch.to_owned(),
                node_name: name.to_owned(),
                server_names: Vec::new(),
                node_addresses: vec![Ipv4Addr::LOCALHOST.into()],
                service_address: Ipv4Addr::LOCALHOST.into(),
                cluster_domain: bundle.settings.cluster_domain.clone(),
            };
            let pki = isopod_pki::ensure(&config, SystemClock.now())?;
            let tls = client_tls(&pki);
            let group = Group::new(&crate::rejoin::hosts(join, &pki, &[], &tls).await?, &tls);
            let failed = "failed to list the cluster's etcd members, which requires quorum";
            let listed = tokio::time::timeout(LIST_TIME_MAX, group.list(true)).await;
            let listed = listed.context(failed)?.context(failed)?.members;
            let members = members::survey(&listed, &tls, BUSY_STATUS_TIME_MAX).await;
            let named = host_of(&join.server).unwrap_or_default();
            let old = old_member(&members, name, &named, is_local)?.cloned();
            Ok(Self { settings: bundle.settings, members, old, tls })
        })
    }

    /// Removes the server's earlier member, and returns whether it had one.
    ///
    /// # Errors
    /// The cluster refuses.
    pub fn remove_old_member<'a>(&'a self, join: &'a Join) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let Some(old) = &self.old else { return Ok(false) };
            members::remove_member(&self.members, old, &self.tls).await?;
            // The server may have held the virtual IP that `join` names, which another one now takes over.
            let answered = async {
                while !matches!(
                    tokio::time::timeout(BUSY_STATUS_TIME_MAX, join_request::bundle(join)).await,
                    Ok(Ok(_))
                ) {
                    tokio::time::sleep(RETRY).await;
                }
            };
            // The join reports a server that stays unreachable.
            let _ = tokio::time::timeout(LIST_TIME_MAX, answered).await;
            Ok(true)
        })
    }
}

fn is_local(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|address| UdpSocket::bind((address, 0)).is_ok())
}

/// The member that the server `name` replaces when it joins through the host `named`.
fn old_member<'a>(
    members: &'a [MemberState],
    name: &str,
    named: &str,
    is_local: impl Fn(&str) -> bool,
) -> Result<Option<&'a MemberState>, Error> {
    let Some(old) = members.iter().find(|member| member.name == name) else {
        return match members.iter().find(|member| member.health == Health::Unreachable) {
            Some(down) if !is_local(&down.address) => Err(refused(format!(
                "no server can join while the member {0} is down: start it, or run `isopod member remove {0}` on \
                 another server",
                down.label()
            ))),
            _ => Ok(None),
        };
    };
    if old.health != Health::Unreachable && !is_local(&old.address) {
        return Err(refused(format!("another server is running as {name}, at {}", old.address)));
    }
    if named == old.address || named == "localhost" || named.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    {
        return Err(refused("--server is this server itself: name another one"));
    }
    members::check_removal(members, old)?;
    Ok(Some(old))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::cluster;

    #[test]
    fn only_the_servers_own_member_is_replaced_and_only_with_quorum() {
        for (letters, name, named, want) in [
            ("duu", "n1", "192.0.2.2", "n1"),
            ("uuu", "n1", "192.0.2.2", "n1"),
            ("uud", "n3", "192.0.2.2", "n3"),
            ("uuu", "n9", "192.0.2.2", "none"),
            ("uuu", "n3", "192.0.2.2", "another server is running as n3"),
            ("uuu", "n1", "192.0.2.1", "this server itself"),
            ("uud", "n1", "192.0.2.2", "would lose quorum"),
            ("uud", "n9", "192.0.2.2", "while the member n3 is down"),
        ] {
            let members = cluster(letters);
            let found = match old_member(&members, name, named, |address| address == "192.0.2.1") {
                Ok(member) => member.map_or("none".to_owned(), MemberState::label),
                Err(error) => error.to_string(),
            };
            assert!(found == want || want.len() > 4 && found.contains(want), "{letters} {name}: {found}");
        }
    }
}
