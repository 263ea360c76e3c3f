//! The client with which servers and commands call the etcd members.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use isopod_backoff::Backoff;
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::grpc::{TlsConfig, channels, connect, method, unary};
use isopod_kv::{
    AlarmRequest, AlarmResponse, AlarmType, Member, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, StatusResponse,
};
use isopod_pki::Pki;

use crate::error::{Context, Error};

/// etcd's client port, which requires a client certificate.
pub(crate) const CLIENT_PORT: u16 = 2379;
/// Delay between retries of an operation that needs the other members.
pub(crate) const RETRY: Duration = Duration::from_millis(500);
/// Delays between the attempts of a starting server. In a new cluster, what it waits for takes milliseconds.
pub(crate) const STARTUP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), RETRY);
/// A member that does not report its status within this time, which is Raft's election timeout, counts as down.
pub(crate) const STATUS_TIME_MAX: Duration = Duration::from_secs(1);

pub(crate) fn client_tls(pki: &Pki) -> TlsConfig {
    let leaf = &pki.apiserver_etcd_client;
    TlsConfig {
        ca_pem: pki.etcd_ca.certificate_pem().as_bytes().to_vec(),
        identity: Some((leaf.certificate_pem.clone().into_bytes(), leaf.key_pem.clone().into_bytes())),
        server_name: None,
    }
}

/// Like [`client_tls`], from the files of a server's data directory.
pub(crate) fn read_client_tls(data_dir: &Path) -> Result<TlsConfig, Error> {
    let read = |name: &str| {
        let path = data_dir.join("pki").join(name);
        std::fs::read(&path).context(format!("failed to read {}", path.display()))
    };
    Ok(TlsConfig {
        ca_pem: read("etcd/ca.crt")?,
        identity: Some((read("apiserver-etcd-client.crt")?, read("apiserver-etcd-client.key")?)),
        server_name: None,
    })
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host_of(url: &str) -> Option<String> {
    Some(url.parse::<http::Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned())
}

/// The host of a member. Its peer URL is used, since it has no client URL until it has started.
pub(crate) fn member_host(member: &Member) -> String {
    member.peer_urls.iter().chain(&member.client_urls).find_map(|url| host_of(url)).unwrap_or_default()
}

/// The etcd client URL of the server on a host.
pub(crate) fn client_url(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => format!("https://{}", SocketAddr::new(address, CLIENT_PORT)),
        Err(_) => format!("https://{host}:{CLIENT_PORT}"),
    }
}

/// The status of the member on each host, or `None` where none answers.
pub(crate) async fn statuses(
    hosts: &[String],
    tls: &TlsConfig,
    time_max: Duration,
) -> Vec<Option<StatusResponse>> {
    futures::future::join_all(hosts.iter().map(|host| status(host, tls, time_max))).await
}

async fn status(host: &str, tls: &TlsConfig, time_max: Duration) -> Option<StatusResponse> {
    let store = connect(&[client_url(host)], Some(tls.clone())).ok()?;
    tokio::time::timeout(time_max, store.status()).await.ok()?.ok()
}

/// The etcd cluster, reached through the first of some members that is available.
pub(crate) struct Group {
    urls: Vec<String>,
    tls: TlsConfig,
}

impl Group {
    pub(crate) fn new(hosts: &[String], tls: &TlsConfig) -> Self {
        Group { urls: hosts.iter().map(|host| client_url(host)).collect(), tls: tls.clone() }
    }

    async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R, isopod_kv::Error>
    where
        Q: prost::Message + Clone + Send + Sync + 'static,
        R: prost::Message + Default + Send + Sync + 'static,
    {
        let mut last = isopod_kv::Error::Stopped;
        for channel in channels(&self.urls, Some(&self.tls))? {
            match unary(&channel, path, request.clone()).await {
                // `Unhealthy` is the leader's answer, which every member would pass on.
                Err(error) if error.is_unavailable() && error != isopod_kv::Error::Unhealthy => last = error,
                outcome => return outcome,
            }
        }
        Err(last)
    }

    /// Lists the members. Only a linearizable list needs quorum.
    pub(crate) async fn list(&self, linearizable: bool) -> Result<MemberListResponse, isopod_kv::Error> {
        self.call(method::MEMBER_LIST, MemberListRequest { linearizable }).await
    }

    pub(crate) async fn add_learner(
        &self,
        peer_urls: &[String],
    ) -> Result<MemberAddResponse, isopod_kv::Error> {
        self.call(method::MEMBER_ADD, MemberAddRequest { peer_urls: peer_urls.to_vec(), is_learner: true })
            .await
    }

    pub(crate) async fn promote(&self, id: u64) -> Result<(), isopod_kv::Error> {
        let _: MemberPromoteResponse = self.call(method::MEMBER_PROMOTE, MemberPromoteRequest { id }).await?;
        Ok(())
    }

    /// Clears the CORRUPT alarms of these member IDs.
    pub(crate) async fn clear_corruption(&self, ids: &[u64]) -> Result<(), isopod_kv::Error> {
        let alarm = AlarmType::Corrupt as i32;
        let request =
            |action: AlarmAction, member_id| AlarmRequest { action: action as i32, member_id, alarm };
        let raised: AlarmResponse = self.call(method::ALARM, request(AlarmAction::Get, 0)).await?;
        for raised in
            raised.alarms.iter().filter(|raised| raised.alarm == alarm && ids.contains(&raised.member_id))
        {
            let _: AlarmResponse =
                self.call(method::ALARM, request(AlarmAction::Deactivate, raised.member_id)).await?;
        }
        Ok(())
    }

    /// Removes a member; it may be gone already.
    pub(crate) async fn remove(&self, id: u64) -> Result<(), isopod_kv::Error> {
        let removed: Result<MemberRemoveResponse, _> =
            self.call(method::MEMBER_REMOVE, MemberRemoveRequest { id }).await;
        match removed {
            Ok(_) | Err(isopod_kv::Error::MemberNotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_url_follows_from_any_url_of_a_server() {
        for (url, want) in [
            ("https://192.0.2.1:2380", "https://192.0.2.1:2379"),
            ("https://[2001:db8::1]:2380", "https://[2001:db8::1]:2379"),
            ("https://server.example.org", "https://server.example.org:2379"),
        ] {
            assert_eq!(client_url(&host_of(url).expect("a host")), want);
        }
    }
}
