//! Enters the etcd cluster, and recognizes a join that can never succeed.
//!
//! Raft just waits in these cases, as it does for a slow peer. Each of them is an error that names the remedy.

use std::convert::Infallible;
use std::time::Duration;

use isopod_etcd::Engine;
use isopod_etcd::member::Bootstrap;
use isopod_kv::grpc::TlsConfig;
use isopod_kv::{Member, MemberAddResponse};
use isopod_pki::Pki;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::error::{Context, Error, refused};
use crate::group::{Group, STARTUP_BACKOFF, STATUS_TIME_MAX, client_tls, host_of, member_host, statuses};
use crate::join_request::{self, Join};
use crate::members::{Health, MemberState, survey};
use crate::restored::Occupant;

/// How long a server waits for others that join at the same time.
const JOIN_MAX: Duration = Duration::from_secs(300);
/// How long a joining server waits for a member that is down, which may only be restarting.
const DOWN_MAX: Duration = Duration::from_secs(10);
/// Interval between log messages while waiting.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Adds this server as a learner, unless an earlier attempt did, and returns its bootstrap settings.
pub(crate) async fn enter(
    name: &str,
    peer_urls: &[String],
    join: &Join,
    pki: &Pki,
) -> Result<Bootstrap, Error> {
    let tls = client_tls(pki);
    let group = Group::new(&hosts(join, pki, peer_urls, &tls).await?, &tls);
    let list = group.list(true).await?;
    let (own, members, header) = match earlier_attempt(&list.members, name, peer_urls)? {
        Some(id) => {
            warn!("an etcd member with this server's address already exists, resuming as that member");
            (Some(id), list.members, list.header)
        }
        None => {
            let added = add_learner(&group, peer_urls, &tls).await?;
            (added.member.map(|member| member.id), added.members, added.header)
        }
    };
    Ok(Bootstrap::Join {
        cluster_id: header.context("the etcd response has no header")?.cluster_id,
        member_id: own.context("the etcd response does not list the new member")?,
        members,
    })
}

/// The hosts on which to look for etcd. `--server` may be a virtual IP or a load balancer, where only the API listens.
pub(crate) async fn hosts(
    join: &Join,
    pki: &Pki,
    own_urls: &[String],
    tls: &TlsConfig,
) -> Result<Vec<String>, Error> {
    let named = host_of(&join.server).context("--server is not a URL like https://HOST:6443")?;
    let mut hosts = join_request::api_servers(join, pki).await.unwrap_or_else(|error| {
        debug!(error = error.report(), "failed to look up the servers' addresses");
        Vec::new()
    });
    // This server is still listed if it has just failed. Its port is open by now, but would never answer.
    hosts.retain(|host| !own_urls.iter().any(|url| host_of(url).as_ref() == Some(host)));
    match hosts.iter().position(|host| *host == named) {
        Some(at) => hosts.swap(0, at),
        None => hosts.push(named),
    }
    let statuses = statuses(&hosts, tls, STATUS_TIME_MAX).await;
    if let Some(at) =
        statuses.iter().position(|status| status.as_ref().is_some_and(|status| status.leader != 0))
    {
        hosts.swap(0, at);
    }
    Ok(hosts)
}

/// The ID of the member that was added for this server but has never started.
///
/// # Errors
/// A member that has started has this server's address or name. Its votes and log are part of the cluster's state, so a
/// server without data cannot take its place.
fn earlier_attempt(members: &[Member], name: &str, peer_urls: &[String]) -> Result<Option<u64>, Error> {
    if let Some(member) = members.iter().find(|member| member.peer_urls == peer_urls) {
        let old = &member.name;
        if old.is_empty() {
            return Ok(Some(member.id));
        }
        return Err(refused(format!(
            "{old} is already a member at this address, but its data is not here: run `isopod member remove {old}` \
             on another server, then join again"
        )));
    }
    match members.iter().find(|member| member.name == name) {
        None => Ok(None),
        Some(_) if members.len() == 1 => {
            Err(refused(format!("{name} is the cluster's only server: choose another --node-name")))
        }
        Some(member) => Err(refused(format!(
            "{name} is already a member at {}: to replace it, run `isopod member remove {name}` on another server \
             and join again; otherwise choose another --node-name",
            member_host(member)
        ))),
    }
}

/// Adds a learner. Waits while another server joins, since etcd allows one learner at a time.
async fn add_learner(
    group: &Group,
    peer_urls: &[String],
    tls: &TlsConfig,
) -> Result<MemberAddResponse, Error> {
    let begin = Instant::now();
    let mut all_up_at = begin;
    let mut backoff = STARTUP_BACKOFF;
    loop {
        match group.add_learner(peer_urls).await {
            Err(isopod_kv::Error::TooManyLearners | isopod_kv::Error::Unhealthy)
                if begin.elapsed() < JOIN_MAX => {}
            outcome => return Ok(outcome?),
        }
        let listed = group.list(false).await.map(|list| list.members).unwrap_or_default();
        let members = survey(&listed, tls, STATUS_TIME_MAX).await;
        match members.iter().find(|member| member.health == Health::Unreachable).map(MemberState::label) {
            None => all_up_at = Instant::now(),
            Some(down) if all_up_at.elapsed() > DOWN_MAX => {
                return Err(refused(format!(
                    "no server can join while the member {down} is down: start it, or run `isopod member remove \
                     {down}` on another server, then join again"
                )));
            }
            Some(_) => {}
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Logs why a starting member has no leader, without end.
pub(crate) async fn log_wait(engine: &Engine, tls: &TlsConfig) -> Infallible {
    loop {
        tokio::time::sleep(LOG_INTERVAL).await;
        if engine.leader() != 0 {
            continue;
        }
        let others = engine.members().into_iter().filter(|member| member.id != engine.member_id());
        let hosts: Vec<String> = others.map(|member| member_host(&member)).collect();
        let statuses = statuses(&hosts, tls, STATUS_TIME_MAX).await;
        let mut peers = hosts.iter().zip(&statuses);
        let is_led = |status| Occupant::of(engine.cluster_id(), status) == Occupant::Own { has_leader: true };
        if let Some((peer, _)) = peers.find(|(_, status)| is_led(status.as_ref())) {
            warn!(
                peer,
                "the cluster has quorum but does not reach this server: allow port 2380 between the servers, and \
                 compare this server's address with `isopod member list`"
            );
            continue;
        }
        let silent = hosts.iter().zip(&statuses).filter(|(_, status)| status.is_none());
        info!(
            unreachable = ?silent.map(|(host, _)| host).collect::<Vec<_>>(),
            "waiting for etcd quorum: start the other servers; only if they are permanently lost, save a snapshot of \
             this member's data with `isopod snapshot save` and restore it"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_data_does_not_replace_a_member() {
        let urls = |host: u64| vec![format!("https://192.0.2.{host}:2380")];
        let member =
            |id, name: &str| Member { id, name: name.into(), peer_urls: urls(id), ..Member::default() };
        let members = [member(1, "a"), member(2, "")];
        let attempt = |name, host| earlier_attempt(&members, name, &urls(host));
        assert_eq!(attempt("c", 3).unwrap(), None);
        assert_eq!(attempt("b", 2).unwrap(), Some(2));
        for (name, host) in [("a", 1), ("c", 1), ("a", 3)] {
            let error = attempt(name, host).unwrap_err().to_string();
            assert!(error.contains("`isopod member remove a`"), "{error}");
        }
        let error = earlier_attempt(&members[..1], "a", &urls(3)).unwrap_err().to_string();
        assert!(error.ends_with("only server: choose another --node-name"), "{error}");
    }
}
