//! Replaces the credentials of a node that has joined, when they no longer work and it has a valid token.
//!
//! That is the case when its client certificate has expired or is not valid yet, and after a CA rotation that it has
//! missed. Only the client certificate and the stored cluster settings are replaced. The servers decide whether the
//! credentials work, not this machine's clock, and the node starts without waiting for them.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_backoff::Backoff;
use isopod_pki::Leaf;
use tracing::{debug, info, warn};

use crate::error::{Context, Error, refused};
use crate::join_request::{self, Join};
use crate::joined::{Joined, certify, settings_api_path, settings_object, stored_certificate};
use crate::node_settings::NodeSettings;
use crate::shared_secret::Joiner;
use crate::token::Token;

/// Delays while the server is unreachable, or the credentials cannot be replaced.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// How often credentials that work are tried again; a node can also miss a CA rotation while it is only cut off.
const CHECK: Duration = Duration::from_secs(10 * 60);

/// A node that has joined, and the server and token that it was started with.
#[derive(Debug, Clone)]
pub struct Recovery {
    /// `--server` and `--token`.
    pub join: Join,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The directory of its certificates.
    pub kubelet_dir: PathBuf,
}

impl Recovery {
    /// Returns the state that the node starts with. The server is asked only if the token names an unknown CA, or if
    /// the node has lost its certificate.
    ///
    /// # Errors
    /// The token is of another cluster, or the server is needed and does not accept it.
    pub fn prepare<'a>(&'a self, known: &'a Joined) -> BoxFuture<'a, Result<Joined, Error>> {
        Box::pin(async move {
            if self.join.token.check_cluster(&self.data_dir, &known.settings.serving_ca).is_err() {
                self.fetch_settings(known).await.context(format!(
                    "--token names a CA that {} does not know: pass a valid token of this node's cluster or, to move \
                     the node to a different cluster with its volumes, run `isopod rejoin`",
                    self.data_dir.display()
                ))?;
                self.join.token.accept(&self.data_dir);
            }
            if self.certificate().is_some() {
                return Ok(known.clone());
            }
            let (token, settings) =
                self.fetch_settings(known).await.context("failed to replace the lost certificate")?;
            self.replace(known, &token, settings).await
        })
    }

    /// Returns once the stored credentials have been replaced by some that work. The node must then load them.
    pub fn until_replaced(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut retry, mut is_replaced, mut logged) = (RETRY, false, String::new());
            loop {
                let pause = match self.is_accepted().await {
                    Ok(true) if is_replaced => return,
                    Ok(true) => {
                        retry.reset();
                        CHECK
                    }
                    Ok(false) => {
                        match self.attempt().await.map_err(|error| error.report()) {
                            Ok(replaced) => is_replaced |= replaced,
                            Err(error) if error == logged => {}
                            Err(error) => {
                                warn!(
                                    error,
                                    "this node's credentials do not work, and renewing them with --token failed"
                                );
                                logged = error;
                            }
                        }
                        retry.next_delay()
                    }
                    Err(error) => {
                        debug!(error = error.report(), "failed to try this node's credentials, retrying");
                        retry.next_delay()
                    }
                };
                tokio::time::sleep(pause).await;
            }
        })
    }

    fn stored(&self) -> Result<Joined, Error> {
        Joined::read(&self.data_dir)?.context("the node has not joined")
    }

    fn certificate(&self) -> Option<Leaf> {
        stored_certificate(&self.kubelet_dir)
    }

    /// Whether the stored credentials work with the server.
    async fn is_accepted(&self) -> Result<bool, Error> {
        let Some(own) = self.certificate() else { return Ok(false) };
        let trusted = self.stored()?.settings.serving_ca;
        join_request::authenticates(&self.join.server, &settings_api_path(), &trusted, &own).await
    }

    /// Returns whether the credentials had to be replaced.
    async fn attempt(&self) -> Result<bool, Error> {
        let known = self.stored()?;
        let (token, settings) = self.fetch_settings(&known).await?;
        // The cause may have been a clock that has been set since.
        if self.is_accepted().await? {
            return Ok(false);
        }
        self.replace(&known, &token, settings).await.map(|_| true)
    }

    /// The token, and the current settings of its cluster if that is the node's.
    async fn fetch_settings(&self, known: &Joined) -> Result<(Token, NodeSettings), Error> {
        let server = &self.join.server;
        let response = async {
            let token = self.join.token(Joiner::Node).await?;
            settings_object(server, &token).await.map(|object| (token, object))
        };
        let (token, object) = response.await.context(format!("failed to ask {server}"))?;
        if !known.settings.is_same_cluster(&object)? {
            return Err(refused(format!(
                "{server} is a server of a different cluster; to move this node to that cluster, run `isopod rejoin`"
            )));
        }
        Ok((token, NodeSettings::read(&object)?))
    }

    async fn replace(&self, known: &Joined, token: &Token, settings: NodeSettings) -> Result<Joined, Error> {
        // The other servers may be gone; the cluster names the current ones.
        let joined = Joined { node: known.node.clone(), servers: vec![self.join.server.clone()], settings };
        certify(&joined, token, self.certificate().as_ref(), &self.data_dir, &self.kubelet_dir).await?;
        info!(node = joined.node, "replaced this node's credentials with --token");
        Ok(joined)
    }
}
