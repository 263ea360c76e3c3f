//! The client with which a joining server calls the existing etcd members.

use std::time::Duration;

use isopod_etcd::member::Bootstrap;
use isopod_kv::grpc::{TlsConfig, channels, method, unary};
use isopod_kv::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse,
};
use isopod_pki::Pki;
use tracing::warn;

use crate::error::{Context, Error};
use crate::member::CLIENT_PORT;

/// Delay between retries of an operation that needs the other members.
pub(crate) const RETRY: Duration = Duration::from_millis(500);
/// How long a server waits for others that join at the same time.
const JOIN_MAX: Duration = Duration::from_secs(300);

fn client_tls(pki: &Pki) -> TlsConfig {
    let leaf = &pki.apiserver_etcd_client;
    TlsConfig {
        ca_pem: pki.etcd_ca.certificate_pem().as_bytes().to_vec(),
        identity: Some((leaf.certificate_pem.clone().into_bytes(), leaf.key_pem.clone().into_bytes())),
        server_name: None,
    }
}

/// The etcd cluster, reached by its members' client URLs.
pub(crate) struct Group {
    urls: Vec<String>,
    tls: TlsConfig,
}

impl Group {
    /// Connects through the etcd member of the server that is being joined.
    pub(crate) fn of(server: &str, pki: &Pki) -> Result<Self, Error> {
        let url: http::Uri = server.parse().context("--server is not a URL")?;
        let host = url.host().context("--server has no host")?;
        Ok(Group { urls: vec![format!("https://{host}:{CLIENT_PORT}")], tls: client_tls(pki) })
    }

    async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R, isopod_kv::Error>
    where
        Q: prost::Message + Clone + Send + Sync + 'static,
        R: prost::Message + Default + Send + Sync + 'static,
    {
        let mut last = isopod_kv::Error::Stopped;
        for channel in channels(&self.urls, Some(&self.tls))? {
            match unary(&channel, path, request.clone()).await {
                Err(error) if error.is_unavailable() => last = error,
                outcome => return outcome,
            }
        }
        Err(last)
    }

    /// Adds this server as a learner, unless an earlier attempt did, and returns its bootstrap settings.
    pub(crate) async fn enter(&self, peer_urls: &[String]) -> Result<Bootstrap, Error> {
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse = self.call(method::MEMBER_LIST, request).await?;
        let mut members = list.members;
        let mut header = list.header;
        let mut own = members.iter().find(|member| member.peer_urls == peer_urls).map(|member| member.id);
        if own.is_none() {
            let added = self.add_learner(peer_urls).await?;
            own = added.member.map(|member| member.id);
            (members, header) = (added.members, added.header);
        } else {
            warn!("an etcd member with this server's address already exists, resuming as that member");
        }
        Ok(Bootstrap::Join {
            cluster_id: header.context("the etcd response has no header")?.cluster_id,
            member_id: own.context("the etcd response does not list the new member")?,
            members,
        })
    }

    /// Adds a learner. Waits while another server joins, since etcd allows one learner at a time.
    async fn add_learner(&self, peer_urls: &[String]) -> Result<MemberAddResponse, isopod_kv::Error> {
        let until = tokio::time::Instant::now() + JOIN_MAX;
        let request = MemberAddRequest { peer_urls: peer_urls.to_vec(), is_learner: true };
        let mut told = false;
        loop {
            match self.call(method::MEMBER_ADD, request.clone()).await {
                Err(error @ (isopod_kv::Error::TooManyLearners | isopod_kv::Error::Unhealthy))
                    if tokio::time::Instant::now() < until =>
                {
                    if error == isopod_kv::Error::Unhealthy && !std::mem::replace(&mut told, true) {
                        warn!(
                            "waiting for a server that is down; if it is permanently lost, remove \
                             it from the etcd members so that this server can join"
                        );
                    }
                    tokio::time::sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }

    pub(crate) async fn promote(&self, id: u64) -> Result<(), isopod_kv::Error> {
        let _: MemberPromoteResponse = self.call(method::MEMBER_PROMOTE, MemberPromoteRequest { id }).await?;
        Ok(())
    }
}
