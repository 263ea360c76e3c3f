//! This server's etcd member, and how it joins the cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use isopod_etcd::member::Change;
use isopod_etcd::{Engine, Listeners, PeerTls};
use isopod_kv::RangeRequest;
use isopod_kv::grpc::TlsConfig;
use isopod_pki::Pki;
use isopod_pki::tls::{Clients, ServingCertificate};
use tokio::net::TcpListener;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::error::{Context, Error, refused};
use crate::group::{CLIENT_PORT, Group, RETRY, STARTUP_BACKOFF, client_tls, member_host};
use crate::rejoin::{self, LOG_INTERVAL};
use crate::restored;
use crate::server::Server;

/// etcd's peer port.
const PEER_PORT: u16 = 2380;
/// How long a learner may take until it has caught up. It receives the whole store meanwhile.
const CATCH_UP_MAX: Duration = Duration::from_secs(600);

/// Interval of the corruption check. A check costs each member about a second per few GB of data, spread over minutes.
const CORRUPT_CHECK: Duration = Duration::from_secs(3600);

/// The etcd member's client and peer servers. They stop last, since the rest of the server needs etcd until then.
#[derive(Default)]
pub struct Services {
    parts: JoinSet<Result<(), Error>>,
    end: CancellationToken,
}

impl Services {
    /// Waits until one of them exits unexpectedly. Never returns if there are none.
    pub async fn ended(&mut self) -> Option<Result<Result<(), Error>, JoinError>> {
        match self.parts.join_next().await {
            None => std::future::pending().await,
            ended => ended,
        }
    }

    /// Transfers etcd leadership, then stops the servers.
    pub async fn stop(&mut self) {
        self.end.cancel();
        while self.parts.join_next().await.is_some() {}
    }
}

/// An etcd member that serves peers.
#[derive(Clone)]
pub struct Member {
    /// The in-process store.
    pub engine: Arc<Engine>,
    /// The serving certificates for clients and peers; replaced on renewal.
    to_clients: Arc<ServingCertificate>,
    to_members: Arc<ServingCertificate>,
    /// The result of [`restored::find`].
    restored: Shared<BoxFuture<'static, Option<String>>>,
}

fn url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

async fn listen(address: IpAddr, port: u16, what: &str) -> Result<TcpListener, Error> {
    let at = SocketAddr::new(address, port);
    TcpListener::bind(at).await.context(format!("failed to listen on {at} for etcd {what}"))
}

impl Member {
    /// The default settings of this server's member, for [`Member::open`].
    pub fn settings(server: &Server, quota_bytes: u64) -> isopod_etcd::Config {
        isopod_etcd::Config {
            name: server.name.clone(),
            client_urls: vec![url(server.address, CLIENT_PORT)],
            peer_urls: vec![url(server.address, PEER_PORT)],
            quota_bytes,
            disk_reserve_bytes: server.disk_reserve_bytes,
            // Servers join one after the other, each as a learner that votes only once it has caught up.
            health_interval: Duration::ZERO,
            initial_corrupt_check: true,
            corrupt_check: CORRUPT_CHECK,
            ..isopod_etcd::Config::embedded(server.data_dir.join("etcd"))
        }
    }

    /// Opens this server's member, joining the other server's cluster if it has no data yet, and serves peers and
    /// clients through `services`. Its data may be stale until [`Member::take_part`] returns.
    ///
    /// # Errors
    /// Its ports are in use, its data is corrupt, or the cluster rejects it.
    pub fn open<'a>(
        server: &'a Server,
        settings: isopod_etcd::Config,
        pki: &'a Pki,
        services: &'a mut Services,
    ) -> BoxFuture<'a, Result<Member, Error>> {
        Box::pin(Self::begin(server, settings, pki, services))
    }

    async fn begin(
        server: &Server,
        settings: isopod_etcd::Config,
        pki: &Pki,
        services: &mut Services,
    ) -> Result<Member, Error> {
        let peers = listen(server.address, PEER_PORT, "peers").await?;
        let mut clients = vec![listen(server.address, CLIENT_PORT, "clients").await?];
        clients.push(listen(Ipv4Addr::LOCALHOST.into(), CLIENT_PORT, "clients").await?);
        let directory = settings.data_dir.clone();
        let known =
            isopod_etcd::is_member(&directory).context(format!("failed to read {}", directory.display()))?;
        let engine = match (&server.join, known) {
            (Some(join), false) => {
                let entered = rejoin::enter(&server.name, &settings.peer_urls, join, pki).await;
                let bootstrap = entered.context("failed to join the etcd cluster")?;
                isopod_etcd::open_member(settings, bootstrap)
            }
            _ => isopod_etcd::open(settings),
        };
        let remedy = "run `isopod rejoin --server URL --token TOKEN`, which gets the data from the other servers; only if no \
                      other server has the data, restore a snapshot";
        let engine = engine.map_err(|error| error.advising(remedy)).context("failed to open etcd")?;
        let member = Member {
            restored: restored::find(engine.clone(), client_tls(pki)).boxed().shared(),
            engine,
            to_clients: ServingCertificate::new(&pki.etcd_server)?,
            to_members: ServingCertificate::new(&pki.etcd_peer)?,
        };
        member.serve(pki, &server.tls_options, peers, clients, services)?;
        Ok(member)
    }

    /// Waits until this member is a voting member of a cluster that has quorum.
    ///
    /// # Errors
    /// It was removed from the cluster, its data predates a restore, it cannot be promoted, or `shutdown` came first.
    pub fn take_part(
        &self,
        server: &Server,
        pki: &Pki,
        shutdown: &CancellationToken,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let (member, tls, shutdown) = (self.clone(), client_tls(pki), shutdown.clone());
        let peer_url = url(server.address, PEER_PORT);
        Box::pin(async move {
            let started = async {
                member.engine.compared().await.context("initial etcd corruption check failed")?;
                member.become_voter(&tls, &shutdown).await?;
                member.wait_for_quorum(&shutdown).await?;
                member.update_peer_url(&peer_url).await
            };
            tokio::select! {
                biased;
                error = member.excluded() => Err(error),
                started = started => started,
                never = rejoin::log_wait(&member.engine, &tls) => match never {},
            }
        })
    }

    /// Returns once this member has no place in the cluster any more.
    async fn excluded(&self) -> Error {
        tokio::select! {
            () = self.engine.removed().cancelled() => Error::Removed,
            Some(host) = self.restored.clone() => restored::obsolete(&host),
        }
    }

    /// Whether the member has been a voter, and so has had all of the cluster's data at some time.
    pub fn has_voted(&self) -> bool {
        let id = self.engine.member_id();
        self.engine.members().iter().any(|member| member.id == id && !member.is_learner)
    }

    /// Uses renewed certificates from now on.
    ///
    /// # Errors
    /// A certificate is invalid.
    pub fn replace_certificates(&self, pki: &Pki) -> Result<(), Error> {
        self.to_clients.replace(&pki.etcd_server)?;
        self.to_members.replace(&pki.etcd_peer)?;
        Ok(())
    }

    /// Waits for quorum: after a full outage, a server needs others to start too.
    async fn wait_for_quorum(&self, shutdown: &CancellationToken) -> Result<(), Error> {
        let mut last_logged = tokio::time::Instant::now();
        let mut backoff = STARTUP_BACKOFF;
        loop {
            match self.engine.range(&RangeRequest::key("health")).await {
                Ok(_) => return Ok(()),
                // Without a leader, `rejoin::log_wait` logs the cause.
                Err(error) if last_logged.elapsed() > LOG_INTERVAL && self.engine.leader() != 0 => {
                    last_logged = tokio::time::Instant::now();
                    info!(%error, "waiting for etcd");
                }
                Err(_) => {}
            }
            tokio::select! {
                () = shutdown.cancelled() => {
                    return Err(refused("stopped while waiting for the other etcd members"));
                }
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// Updates this member's peer URL if it changed; a former single server has none.
    async fn update_peer_url(&self, peer_url: &str) -> Result<(), Error> {
        let id = self.engine.member_id();
        let Some(mut own) = self.engine.members().into_iter().find(|member| member.id == id) else {
            return Err(Error::Removed);
        };
        if own.peer_urls != [peer_url] {
            own.peer_urls = vec![peer_url.to_owned()];
            let mut backoff = isopod_backoff::Backoff::up_to(RETRY * 4);
            loop {
                match self.engine.change_membership(Change::Update(own.clone())).await {
                    // The leader changed, or another member that has moved is still listed at this address.
                    Err(error) if error.is_unavailable() || error == isopod_kv::Error::PeerUrlExists => {
                        info!(%error, peer_url, "failed to update this member's peer URL, retrying");
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                    updated => return updated.map(drop).context("failed to update the etcd member list"),
                }
            }
        }
        Ok(())
    }

    /// Promotes this learner to a voting member once it has caught up.
    async fn become_voter(&self, tls: &TlsConfig, shutdown: &CancellationToken) -> Result<(), Error> {
        let id = self.engine.member_id();
        let learns = || self.engine.members().iter().any(|member| member.id == id && member.is_learner);
        let until = tokio::time::Instant::now() + CATCH_UP_MAX;
        // A learner's list can be empty or outdated while it catches up, so the voters that it started with are kept.
        let mut voters: Vec<String> = Vec::new();
        let mut backoff = STARTUP_BACKOFF;
        while learns() || self.engine.members().is_empty() {
            for voter in self.engine.members().iter().filter(|member| !member.is_learner).map(member_host) {
                if !voter.is_empty() && !voters.contains(&voter) {
                    voters.push(voter);
                }
            }
            match Group::new(&voters, tls).promote(id).await {
                Ok(()) => {
                    info!("this server is a voting member of the etcd cluster");
                    backoff.reset();
                }
                Err(error) if tokio::time::Instant::now() > until => {
                    return Err(error).context("failed to promote this server to a voting etcd member");
                }
                Err(error) => tracing::debug!(%error, "learner not promoted yet, retrying"),
            }
            tokio::select! {
                () = shutdown.cancelled() => return Err(refused("stopped while joining the cluster")),
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }
        Ok(())
    }

    fn serve(
        &self,
        pki: &Pki,
        options: &isopod_pki::TlsOptions,
        peers: TcpListener,
        clients: Vec<TcpListener>,
        services: &mut Services,
    ) -> Result<(), Error> {
        let Services { parts, end } = services;
        let only_ours = Clients::Required { ca_pem: pki.etcd_ca.certificate_pem().to_owned() };
        let server = |shown: &Arc<ServingCertificate>| {
            isopod_pki::tls::server_config_with(shown.clone(), &only_ours, &["h2"], options)
        };
        let mut client = isopod_pki::tls::client_config(pki.etcd_ca.certificate_pem(), None, &["h2"])?;
        Arc::make_mut(&mut client).client_auth_cert_resolver = self.to_members.clone();
        let peer_tls = PeerTls { server: server(&self.to_members)?, client };
        let client_tls = server(&self.to_clients)?;
        let (member, stop) = (self.engine.clone(), end.clone());
        parts.spawn(async move {
            isopod_etcd::serve_peers(member, vec![peers], Some(peer_tls), stop).await;
            Ok(())
        });
        let (member, stop) = (self.engine.clone(), end.clone());
        let listeners = Listeners { client: clients, metrics: Vec::new() };
        parts.spawn(async move {
            isopod_etcd::serve(member, listeners, Some(client_tls), stop)
                .await
                .context("failed to serve etcd")
        });
        let (member, stop) = (self.clone(), end.clone());
        parts.spawn(async move { stop.run_until_cancelled(member.excluded()).await.map_or(Ok(()), Err) });
        Ok(())
    }
}
