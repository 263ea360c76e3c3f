//! The client for KMS v2 plugins, which listen on a Unix socket.
//!
//! The plugin encrypts one seed per KMS key, and values are encrypted locally with keys derived from it. So the plugin
//! is called at startup, on key rotation, and to decrypt other servers' seeds. Its key ID is polled every minute. While
//! it is unavailable, values with a cached seed stay readable and writes succeed for three minutes. Only requests that
//! need an uncached seed wait for it, and a failure is reported to all of them at once.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use isopod_plugin_api::{Socket, kms};
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::EncryptionError;
use super::ciphers::{Cipher, SEED, random};
use super::envelope::{self, Envelope, EnvelopeError, SourceId, check_key_id};

/// The status poll interval for a healthy plugin.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The retry interval for an unhealthy plugin.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long writes continue after the last successful poll, as in upstream.
const WRITE_KEY_TTL: Duration = Duration::from_secs(3 * 60);
/// How long health checks reuse a successful result.
const HEALTH_TTL: Duration = Duration::from_secs(20);
/// The most cached seeds. There is one per server start and KMS key, until all values are rewritten.
const SEEDS_MAX: usize = 10_000;

/// The key for new writes.
struct WriteKey {
    cipher: Arc<Cipher>,
    /// A template with empty data.
    envelope: Envelope,
    until: Instant,
}

/// A failed health check of a KMS plugin.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum PluginError {
    #[error("failed to perform status section of the healthz check for KMS Provider {name}, error: {error}")]
    Status { name: String, error: isopod_plugin_api::Error },
    #[error("kmsv2 Provider {name} is not healthy, error: {error}")]
    Unhealthy { name: String, error: InvalidStatus },
    #[error("failed to rotate DEK of {name}: {error}")]
    Rotation { name: String, error: RotationError },
}

/// What is wrong with a plugin's `StatusResponse`.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum InvalidStatus {
    #[error("expected KMSv2 KeyID to be set: {0}")]
    KeyId(EnvelopeError),
    #[error("got unexpected healthz status: {0}")]
    Healthz(String),
    #[error("expected KMSv2 API version v2, got {0}")]
    Version(String),
}

/// A failure to get a new DEK seed encrypted.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum RotationError {
    #[error(transparent)]
    Random(#[from] EncryptionError),
    #[error(transparent)]
    Encrypt(#[from] isopod_plugin_api::Error),
    #[error("the key ID in the Encrypt response differs from the one in Status")]
    KeyIdMismatch,
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error("invalid DEK seed")]
    InvalidSeed,
}

/// The client for one KMS plugin.
pub(super) struct Plugin {
    pub(super) name: String,
    socket: Socket,
    timeout: Duration,
    writing: ArcSwapOption<WriteKey>,
    known: RwLock<HashMap<SourceId, Arc<Cipher>>>,
    /// The last health result; locked during a probe.
    health: Mutex<Option<(Instant, Result<(), PluginError>)>>,
    /// The last decryption failure, with its seed if it concerned only one; locked during a call.
    refused: Mutex<Option<(Instant, Option<SourceId>, EncryptionError)>>,
}

impl Plugin {
    /// Creates a client. The socket need not exist yet.
    pub(super) fn new(name: &str, socket: PathBuf, timeout: Duration) -> Arc<Plugin> {
        Arc::new(Plugin {
            name: name.to_owned(),
            socket: Socket::new(&socket),
            timeout,
            writing: ArcSwapOption::empty(),
            known: RwLock::default(),
            health: Mutex::default(),
            refused: Mutex::default(),
        })
    }

    /// Polls the plugin until the client is dropped.
    pub(super) fn follow(self: &Arc<Self>) {
        let plugin = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(plugin) = plugin.upgrade() {
                let is_well = plugin.cached_health(RETRY_INTERVAL).await.is_ok();
                drop(plugin);
                tokio::time::sleep(if is_well { POLL_INTERVAL } else { RETRY_INTERVAL }).await;
            }
        });
    }

    /// Returns the plugin's health, probing it unless a success is younger than `age_max`.
    async fn cached_health(&self, age_max: Duration) -> Result<(), PluginError> {
        let mut health = self.health.lock().await;
        let was_well = health.as_ref().is_none_or(|(_, answer)| answer.is_ok());
        if let Some((at, answer)) = &*health
            && at.elapsed() < if answer.is_ok() { age_max } else { RETRY_INTERVAL }
        {
            return answer.clone();
        }
        let answer = self.probe().await;
        match &answer {
            Err(error) if was_well => {
                tracing::warn!(plugin = self.name, %error, "KMS plugin health check failed")
            }
            Ok(()) if !was_well => tracing::info!(plugin = self.name, "KMS plugin recovered"),
            _ => {}
        }
        *health = Some((Instant::now(), answer.clone()));
        answer
    }

    /// The health check, with cached results.
    pub(super) async fn check(&self) -> Result<(), PluginError> {
        self.cached_health(HEALTH_TTL).await
    }

    async fn probe(&self) -> Result<(), PluginError> {
        let name = || self.name.clone();
        let until = Instant::now() + WRITE_KEY_TTL;
        let status: kms::StatusResponse = self
            .socket
            .call(kms::STATUS, &kms::StatusRequest {}, self.timeout)
            .await
            .map_err(|error| PluginError::Status { name: name(), error })?;
        let unhealthy = |error| PluginError::Unhealthy { name: name(), error };
        check_key_id(&status.key_id).map_err(|error| unhealthy(InvalidStatus::KeyId(error)))?;
        self.use_key(&status.key_id, until)
            .await
            .map_err(|error| PluginError::Rotation { name: name(), error })?;
        if status.healthz != "ok" {
            return Err(unhealthy(InvalidStatus::Healthz(status.healthz)));
        }
        if !["v2", "v2beta1"].contains(&status.version.as_str()) {
            return Err(unhealthy(InvalidStatus::Version(status.version)));
        }
        Ok(())
    }

    /// Enables writes with this KMS key until `until`, creating a new seed if the key has changed.
    async fn use_key(&self, key_id: &str, until: Instant) -> Result<(), RotationError> {
        if let Some(writing) = self.writing.load_full().filter(|writing| writing.envelope.key_id == key_id) {
            let (cipher, envelope) = (writing.cipher.clone(), writing.envelope.clone());
            self.writing.store(Some(Arc::new(WriteKey { cipher, envelope, until })));
            return Ok(());
        }
        let seed: [u8; SEED] = random()?;
        let request = kms::EncryptRequest { plaintext: seed.to_vec(), uid: uid() };
        let answer = self.socket.call(kms::ENCRYPT, &request, self.timeout).await;
        let answer: kms::EncryptResponse = answer?;
        if answer.key_id != key_id {
            return Err(RotationError::KeyIdMismatch);
        }
        let envelope = Envelope {
            data: Vec::new(),
            key_id: answer.key_id,
            source: answer.ciphertext,
            annotations: answer.annotations,
            source_type: envelope::SEED,
        };
        envelope.check()?;
        let cipher = Arc::new(envelope.cipher(&seed).ok_or(RotationError::InvalidSeed)?);
        self.remember(envelope.source_id(), &cipher);
        self.writing.store(Some(Arc::new(WriteKey { cipher, envelope, until })));
        tracing::info!(plugin = self.name, "KMS key ID changed, encrypting with the new key");
        Ok(())
    }

    fn remember(&self, id: SourceId, cipher: &Arc<Cipher>) {
        let mut known = self.known.write();
        if known.len() >= SEEDS_MAX {
            known.clear();
        }
        known.insert(id, Arc::clone(cipher));
    }

    fn failure(&self, why: impl Into<String>) -> EncryptionError {
        EncryptionError::Plugin(self.name.clone(), why.into())
    }

    /// `start`, followed by the encrypted value.
    pub(super) fn seal(
        &self,
        start: &[u8],
        store_key: &str,
        value: &[u8],
    ) -> Result<Vec<u8>, EncryptionError> {
        let writing = self.writing.load();
        let writing = writing.as_ref().ok_or_else(|| self.failure("it has given no key yet"))?;
        if Instant::now() > writing.until {
            return Err(self.failure("it has not answered for too long"));
        }
        let data = writing.cipher.seal(b"", store_key, value)?;
        let mut out = start.to_vec();
        Envelope { data, ..writing.envelope.clone() }
            .encode(&mut out)
            .map_err(|_| EncryptionError::Damaged)?;
        Ok(out)
    }

    /// Decrypts the bytes that follow the prefix. [`Plugin::unlock`] must have cached the seed.
    pub(super) fn open(&self, store_key: &str, sealed: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let envelope = Envelope::read(sealed)?;
        let cipher = self.known.read().get(&envelope.source_id()).cloned();
        let cipher = cipher.ok_or_else(|| self.failure("the seed of the value is not known"))?;
        cipher.open(store_key, &envelope.data)
    }

    /// Whether the plugin must be asked before a value can be read.
    pub(super) fn is_locked(&self, sealed: &[u8]) -> bool {
        Envelope::read(sealed).is_ok_and(|envelope| !self.known.read().contains_key(&envelope.source_id()))
    }

    /// Whether a value was written with another key than the plugin's present one.
    pub(super) fn is_stale(&self, sealed: &[u8]) -> bool {
        let writing = self.writing.load();
        let Some(writing) = writing.as_ref() else { return false };
        Envelope::read(sealed).is_ok_and(|envelope| {
            (&envelope.key_id, envelope.source_type)
                != (&writing.envelope.key_id, writing.envelope.source_type)
        })
    }

    /// Has the plugin decrypt the seed of a value, if it is not known.
    pub(super) async fn unlock(&self, sealed: &[u8]) -> Result<(), EncryptionError> {
        let envelope = Envelope::read(sealed)?;
        let id = envelope.source_id();
        let is_known = || self.known.read().contains_key(&id);
        if is_known() {
            return Ok(());
        }
        // Serialize calls, so that requests queued behind a failing one share its error.
        let mut refused = self.refused.lock().await;
        if is_known() {
            return Ok(());
        }
        if let Some((at, about, error)) = &*refused
            && at.elapsed() < RETRY_INTERVAL
            && about.is_none_or(|about| about == id)
        {
            return Err(error.clone());
        }
        let request = kms::DecryptRequest {
            ciphertext: envelope.source.clone(),
            uid: uid(),
            key_id: envelope.key_id.clone(),
            annotations: envelope.annotations.clone(),
        };
        let answer = self.socket.call::<_, kms::DecryptResponse>(kms::DECRYPT, &request, self.timeout).await;
        let found = match answer {
            Ok(answer) => envelope.cipher(&answer.plaintext).ok_or_else(|| {
                (Some(id), self.failure("the decrypted DEK source is not a valid seed or key"))
            }),
            Err(error) => {
                let about = error.is_final().then_some(id);
                Err((about, self.failure(format!("failed to decrypt DEK, error: {error}"))))
            }
        };
        match found {
            Ok(cipher) => {
                self.remember(id, &Arc::new(cipher));
                *refused = None;
                Ok(())
            }
            Err((about, error)) => {
                *refused = Some((Instant::now(), about, error.clone()));
                Err(error)
            }
        }
    }
}

/// A request UID, for correlation with the plugin's log.
fn uid() -> String {
    uuid::Uuid::new_v4().to_string()
}
