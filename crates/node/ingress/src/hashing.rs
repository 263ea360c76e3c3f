//! Runs password checks off the workers, with a fair share for each namespace.
//!
//! Hashing is slow on purpose and anybody can ask for it. A namespace runs one check at a time, so it never holds all
//! threads, and it has at most one check in the queue for a thread, so namespaces take turns. Each has its own cache of
//! successful checks, which no other can empty.

use crate::htpasswd::Hash;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Checks that run at once: one more than a namespace can start.
const THREADS: usize = 2;
/// Successful checks that are cached for a namespace; its cache is emptied when it is full.
const VERIFIED_MAX: usize = 4096;

/// The state of one namespace.
struct Tenant {
    /// Requests that wait for it are bounded by [`crate::concurrency_limits`].
    turn: Arc<Semaphore>,
    /// Digests of a hash together with its password.
    verified: Mutex<HashSet<Vec<u8>>>,
}

/// The password checks of all namespaces.
pub(crate) struct Hashing {
    tenants: Mutex<HashMap<String, Arc<Tenant>>>,
    threads: Arc<Semaphore>,
}

impl Default for Hashing {
    fn default() -> Self {
        Self { tenants: Mutex::default(), threads: Arc::new(Semaphore::new(THREADS)) }
    }
}

impl Hashing {
    /// Forgets the namespaces that no longer use passwords.
    pub(crate) fn retain(&self, is_used: impl Fn(&str) -> bool) {
        self.tenants.lock().retain(|namespace, _| is_used(namespace));
    }

    /// Whether `hash`, which is from a Secret in `namespace`, is that of `password`.
    pub(crate) async fn verify(&self, namespace: &str, hash: String, password: Vec<u8>) -> bool {
        if Hash::parse(&hash).is_none() {
            return false;
        }
        let key = [digest(&SHA256, hash.as_bytes()).as_ref(), &password].concat();
        let key = digest(&SHA256, &key).as_ref().to_vec();
        self.run(namespace, key, move || Hash::parse(&hash).is_some_and(|hash| hash.verify(&password))).await
    }

    /// Takes as long as a [`Self::verify`] that fails.
    pub(crate) async fn discard(&self, namespace: &str, hash: String, password: Vec<u8>) {
        let fail = move || {
            std::hint::black_box(Hash::parse(&hash).map(|hash| hash.verify(&password)));
            false
        };
        self.run(namespace, Vec::new(), fail).await;
    }

    fn tenant(&self, namespace: &str) -> Arc<Tenant> {
        let new = || Arc::new(Tenant { turn: Arc::new(Semaphore::new(1)), verified: Mutex::default() });
        self.tenants.lock().entry(namespace.to_owned()).or_insert_with(new).clone()
    }

    /// Runs a check, unless one with the same key has succeeded.
    async fn run(
        &self,
        namespace: &str,
        key: Vec<u8>,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> bool {
        let tenant = self.tenant(namespace);
        if tenant.verified.lock().contains(&key) {
            return true;
        }
        let Ok(turn) = tenant.turn.clone().acquire_owned().await else { return false };
        // A browser sends several requests at once.
        if tenant.verified.lock().contains(&key) {
            return true;
        }
        let Ok(thread) = self.threads.clone().acquire_owned().await else { return false };
        let checked = tokio::task::spawn_blocking(move || {
            // The check goes on if its client leaves, so it holds the permits.
            let _permits = (thread, turn);
            let is_valid = check();
            if is_valid {
                let mut verified = tenant.verified.lock();
                if verified.len() >= VERIFIED_MAX {
                    verified.clear();
                }
                verified.insert(key);
            }
            is_valid
        });
        checked.await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;

    #[tokio::test]
    async fn a_namespace_with_slow_checks_does_not_stall_another() {
        let hashing = Hashing::default();
        let (mut releases, mut slow) = (Vec::new(), Vec::new());
        for number in 0..8 {
            let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
            let mut check = Box::pin(hashing.run("slow", vec![number], move || released.recv().is_ok()));
            assert!((&mut check).now_or_never().is_none());
            releases.push(release);
            slow.push(check);
        }
        assert_eq!(hashing.threads.available_permits(), THREADS - 1);
        let other = hashing.verify("other", "{PLAIN}secret".to_owned(), b"secret".to_vec());
        assert_eq!(tokio::time::timeout(Duration::from_secs(60), other).await, Ok(true));
        drop(releases);
        assert_eq!(futures::future::join_all(slow).await, [false; 8]);
    }

    #[tokio::test]
    async fn a_namespace_cannot_empty_the_cache_of_another() {
        let hashing = Hashing::default();
        assert!(hashing.run("quiet", vec![], || true).await);
        for number in 0..=VERIFIED_MAX {
            assert!(hashing.run("busy", number.to_be_bytes().to_vec(), || true).await);
        }
        assert!(hashing.run("quiet", vec![], || false).await);
        assert!(!hashing.run("busy", vec![], || false).await);
    }
}
