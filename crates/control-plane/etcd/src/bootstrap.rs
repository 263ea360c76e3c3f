//! Cluster bootstrap from etcd's `--initial-*` flags.

use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_kv::Member;

use crate::member::{Bootstrap, cluster_id, member_id};
use crate::peer::{Address, discover};

/// The values of etcd's bootstrap flags.
#[derive(Clone, Debug)]
pub struct InitialCluster {
    /// `--name`.
    pub name: String,
    /// `--initial-cluster`: `NAME=URL` for each peer URL of each member.
    pub initial_cluster: Vec<String>,
    /// `--initial-cluster-state existing`: the cluster exists, and this member has been added to it.
    pub existing: bool,
    /// `--initial-cluster-token`.
    pub token: String,
    /// `--initial-advertise-peer-urls`: where other members reach this one.
    pub peer_urls: Vec<String>,
}

/// Invalid flags, or an unreachable cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// An item of `--initial-cluster` is malformed.
    #[error("--initial-cluster: {0:?} is not NAME=URL")]
    InvalidItem(String),
    /// A peer URL is malformed.
    #[error("--initial-cluster: {0:?} is not a URL of the form http://HOST:PORT")]
    InvalidUrl(String),
    /// A peer URL is listed more than once.
    #[error("--initial-cluster: {0} occurs twice")]
    DuplicateUrl(String),
    /// `--name` is not in `--initial-cluster`.
    #[error("--initial-cluster does not name this member, {0:?}")]
    NotListed(String),
    /// The flags disagree about this member's peer URLs.
    #[error("--initial-cluster has {name}={} but --initial-advertise-peer-urls is {}", .listed.join(","), .advertised.join(","))]
    PeerUrlMismatch {
        /// `--name`.
        name: String,
        /// The URLs in `--initial-cluster`.
        listed: Vec<String>,
        /// `--initial-advertise-peer-urls`.
        advertised: Vec<String>,
    },
    /// The existing cluster has no member with these peer URLs.
    #[error("--initial-cluster-state: the cluster has no member with the peer URLs {}: add it first", .0.join(","))]
    NotAdded(Vec<String>),
    /// No member of the existing cluster returned the member list.
    #[error("failed to fetch the member list from the other members")]
    Discover(#[source] std::io::Error),
}

impl InitialCluster {
    /// Determines how a member without data starts. When joining an existing cluster, it queries the other members.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub fn bootstrap(
        &self,
        tls: Option<Arc<rustls::ClientConfig>>,
    ) -> BoxFuture<'_, Result<Bootstrap, BootstrapError>> {
        Box::pin(async move {
            let named = self.members()?;
            if !self.existing {
                return self.new_group(named);
            }
            let others: Vec<String> = named
                .iter()
                .filter(|(name, _)| **name != self.name)
                .flat_map(|(_, urls)| urls.clone())
                .collect();
            let group = discover(&others, tls).await.map_err(BootstrapError::Discover)?;
            let own = sorted(&self.peer_urls);
            let member = group.members.iter().find(|member| sorted(&member.peer_urls) == own);
            let Some(member) = member else {
                return Err(BootstrapError::NotAdded(own));
            };
            Ok(Bootstrap::Join {
                cluster_id: group.cluster_id,
                member_id: member.id,
                members: group.members.clone(),
            })
        })
    }

    /// Peer URLs by name.
    fn members(&self) -> Result<BTreeMap<&str, Vec<String>>, BootstrapError> {
        let mut named: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let mut seen = Vec::new();
        for pair in &self.initial_cluster {
            let Some((name, url)) = pair.split_once('=').filter(|(name, _)| !name.is_empty()) else {
                return Err(BootstrapError::InvalidItem(pair.clone()));
            };
            let Some(address) = Address::parse(url) else {
                return Err(BootstrapError::InvalidUrl(url.to_owned()));
            };
            if seen.contains(&address) {
                return Err(BootstrapError::DuplicateUrl(url.to_owned()));
            }
            seen.push(address);
            named.entry(name).or_default().push(url.to_owned());
        }
        match named.get(self.name.as_str()) {
            None => Err(BootstrapError::NotListed(self.name.clone())),
            Some(urls) if sorted(urls) != sorted(&self.peer_urls) => Err(BootstrapError::PeerUrlMismatch {
                name: self.name.clone(),
                listed: urls.clone(),
                advertised: self.peer_urls.clone(),
            }),
            Some(_) => Ok(named),
        }
    }

    fn new_group(&self, named: BTreeMap<&str, Vec<String>>) -> Result<Bootstrap, BootstrapError> {
        let members: Vec<Member> = named
            .into_iter()
            .map(|(name, urls)| {
                let peer_urls = sorted(&urls);
                let id = member_id(&peer_urls, &self.token);
                Member { id, name: name.to_owned(), peer_urls, ..Member::default() }
            })
            .collect();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        let own = members.iter().find(|member| member.name == self.name).map(|member| member.id);
        let member_id = own.ok_or_else(|| BootstrapError::NotListed(self.name.clone()))?;
        Ok(Bootstrap::New { cluster_id: cluster_id(&ids), member_id, members })
    }
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort_unstable();
    urls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(name: &str, pairs: &[&str], peer_urls: &[&str]) -> InitialCluster {
        InitialCluster {
            name: name.to_owned(),
            initial_cluster: pairs.iter().map(|pair| (*pair).to_owned()).collect(),
            existing: false,
            token: "etcd-cluster".to_owned(),
            peer_urls: peer_urls.iter().map(|url| (*url).to_owned()).collect(),
        }
    }

    #[tokio::test]
    async fn members_of_a_new_cluster_derive_the_same_ids_and_membership() {
        let pairs = ["b=http://h2:2380", "a=http://h1:2380", "c=http://h3:2380", "a=http://h1:2381"];
        let mut groups = Vec::new();
        for (name, urls) in [("a", &["http://h1:2381", "http://h1:2380"][..]), ("c", &["http://h3:2380"])] {
            let bootstrap = flags(name, &pairs, urls).bootstrap(None).await.unwrap();
            let Bootstrap::New { cluster_id, member_id, members } = bootstrap else { panic!("a new group") };
            assert_eq!(members.iter().find(|member| member.id == member_id).unwrap().name, name);
            assert_eq!(members.len(), 3);
            groups.push((cluster_id, members));
        }
        assert_eq!(groups[0], groups[1]);
    }

    #[tokio::test]
    async fn invalid_initial_cluster_flags_are_refused_with_the_reason() {
        let fault = async |name, pairs: &[&str], urls: &[&str]| {
            flags(name, pairs, urls).bootstrap(None).await.unwrap_err().to_string()
        };
        assert!(fault("a", &["x"], &[]).await.contains("is not NAME=URL"));
        assert!(fault("a", &["a=h:1"], &[]).await.contains("is not a URL"));
        assert!(fault("a", &["b=http://h:1"], &[]).await.contains("does not name this member"));
        assert!(fault("a", &["a=http://h:1", "b=http://h:1"], &[]).await.contains("occurs twice"));
        let other = fault("a", &["a=http://h:1"], &["http://h:2"]).await;
        assert!(other.contains("--initial-advertise-peer-urls is http://h:2"), "{other}");
    }
}
