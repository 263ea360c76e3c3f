//! Renews the Leases of one control plane's nodes.
//!
//! Like a kubelet's, the renewals wait neither for the test's steps nor for the other control plane. Otherwise a busy
//! API server on one side would cost the other side its nodes.

use crate::wire::Client;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use isopod_api::json;
use isopod_client::{Clock, SystemClock};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    nodes: BTreeSet<String>,
    /// The longest time from the start of a round of renewals to the end of the next.
    longest_gap: Duration,
    failure: Option<String>,
}

/// The renewals run on a thread of their own, until this is dropped.
pub(crate) struct Heartbeats(Arc<Mutex<State>>);

pub(crate) fn lease_path(node: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{node}")
}

impl Heartbeats {
    pub(crate) fn start(address: SocketAddr, pki: &Path) -> Result<Self> {
        let state = Arc::<Mutex<State>>::default();
        let (shared, pki) = (Arc::downgrade(&state), pki.to_owned());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            if let (Err(error), Some(state)) =
                (runtime.block_on(renew(address, pki, &shared)), shared.upgrade())
            {
                state.lock().failure = Some(format!("{error:#}"));
            }
        });
        Ok(Self(state))
    }

    pub(crate) fn set(&self, node: String, is_alive: bool) {
        let nodes = &mut self.0.lock().nodes;
        if is_alive {
            nodes.insert(node);
        } else {
            nodes.remove(&node);
        }
    }

    /// Fails if a renewal has failed.
    pub(crate) fn check(&self) -> Result<()> {
        let failure = self.0.lock().failure.clone();
        ensure!(failure.is_none(), "heartbeat: {}", failure.unwrap_or_default());
        Ok(())
    }

    pub(crate) fn longest_gap(&self) -> Duration {
        self.0.lock().longest_gap
    }
}

async fn renew(address: SocketAddr, pki: PathBuf, state: &Weak<Mutex<State>>) -> Result<()> {
    let mut client = Client::open(address, &pki, 1).await;
    // A handshake has only a second, and the controllers are starting.
    for _ in 0..30 {
        if client.is_err() {
            client = Client::open(address, &pki, 1).await;
        }
    }
    let client = client?;
    let one = async |node: String| {
        let spec = json!({"holderIdentity": node, "renewTime": format!("{:.6}", SystemClock.now())});
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": node}, "spec": spec});
        let path = format!("{}?fieldManager=test&force=true", lease_path(&node));
        client.must("PATCH", &path, lease.to_json().into()).await
    };
    let mut previous = Instant::now();
    while let Some(state) = state.upgrade() {
        let (start, nodes) = (Instant::now(), state.lock().nodes.clone());
        try_join_all(nodes.into_iter().map(&one)).await?;
        {
            let mut state = state.lock();
            state.longest_gap = state.longest_gap.max(previous.elapsed());
        }
        previous = start;
        tokio::time::sleep_until((start + PERIOD).into()).await;
    }
    Ok(())
}
