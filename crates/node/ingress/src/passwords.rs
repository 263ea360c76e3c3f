//! Basic authentication against the Secrets that Ingresses name in `auth-secret`.
//!
//! Each such Secret has a watch of its own, so no other Secret is read, and a changed password applies to the next
//! request. [`hashing`](crate::hashing) runs the checks.

use crate::hashing::Hashing;
use crate::htpasswd::Hash;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use isopod_api::view::core::Secret;
use isopod_api::view::{Base64, StringMap};
use isopod_client::Informer;
use isopod_ingress_core::{BasicAuth, PasswordProblem, Secret as SecretName, SecretFormat};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio_util::sync::DropGuard;

/// Longest `Authorization` header that is checked: the cost of apr1 grows with the password.
const HEADER_BYTES_MAX: usize = 1024;

/// The watch of one Secret, which ends when this is dropped.
pub(crate) type SecretWatch = (Informer<Secret>, DropGuard);

/// The values of a Secret that are text, by their keys.
type Texts = Arc<BTreeMap<String, String>>;

/// The users of all Ingresses.
#[derive(Default)]
pub(crate) struct Passwords {
    secrets: Mutex<BTreeMap<SecretName, SecretWatch>>,
    /// The data that each Secret last had, so that a request does not decode it.
    decoded: Mutex<BTreeMap<SecretName, (StringMap<Base64>, Texts)>>,
    hashing: Hashing,
}

impl Passwords {
    /// Watches the `wanted` Secrets and no others.
    pub(crate) fn follow(&self, wanted: &BTreeSet<SecretName>, watch: impl Fn(&SecretName) -> SecretWatch) {
        let namespaces: BTreeSet<&str> = wanted.iter().map(|(namespace, _)| namespace.as_str()).collect();
        self.hashing.retain(|namespace| namespaces.contains(namespace));
        self.decoded.lock().retain(|name, _| wanted.contains(name));
        let mut secrets = self.secrets.lock();
        secrets.retain(|name, _| wanted.contains(name));
        for name in wanted {
            if !secrets.contains_key(name) {
                secrets.insert(name.clone(), watch(name));
            }
        }
    }

    /// Waits until all the Secrets have been read.
    pub(crate) async fn wait_synced(&self) {
        let informers: Vec<_> = self.secrets.lock().values().map(|(informer, _)| informer.clone()).collect();
        for informer in informers {
            informer.wait_synced().await;
        }
    }

    fn informer(&self, auth: &BasicAuth) -> Option<Informer<Secret>> {
        self.secrets.lock().get(&auth.secret).map(|(informer, _)| informer.clone())
    }

    fn texts(&self, name: &SecretName, secret: &Secret) -> Texts {
        let (mut decoded, data) = (self.decoded.lock(), secret.data());
        if let Some((_, texts)) = decoded.get(name).filter(|(known, _)| known == data) {
            return texts.clone();
        }
        let text =
            |(key, value): (&str, &Base64)| Some((key.to_owned(), String::from_utf8(value.decode()).ok()?));
        let texts: Texts = Arc::new(data.iter().filter_map(text).collect());
        decoded.insert(name.clone(), (data.clone(), texts.clone()));
        texts
    }

    /// What is wrong with the Secret of `auth`; nothing until it has been read.
    pub(crate) fn problem(&self, auth: &BasicAuth) -> Option<PasswordProblem> {
        let informer = self.informer(auth).filter(Informer::has_synced)?;
        let Some(secret) = informer.store().find(&auth.secret.0, &auth.secret.1) else {
            return Some(PasswordProblem::Missing);
        };
        let texts = self.texts(&auth.secret, &secret);
        let users = users(&texts, auth.format);
        if users.is_empty() {
            return Some(PasswordProblem::NoUsers);
        }
        users.iter().any(|(_, hash)| Hash::parse(hash).is_none()).then_some(PasswordProblem::UnsupportedHash)
    }

    /// Whether a request carries the name and password of a user of `auth`.
    pub(crate) async fn accept(&self, auth: &BasicAuth, headers: &HeaderMap) -> bool {
        let Some((user, password)) = credentials(headers) else { return false };
        let (namespace, name) = &auth.secret;
        let Some(secret) = self.informer(auth).and_then(|informer| informer.store().find(namespace, name))
        else {
            return false;
        };
        let texts = self.texts(&auth.secret, &secret);
        self.check(namespace, &users(&texts, auth.format), &user, password).await
    }

    /// An unknown user costs as much as the first known one, so that the time of a refusal does not show who exists.
    async fn check(&self, namespace: &str, users: &[(&str, &str)], user: &[u8], password: Vec<u8>) -> bool {
        if let Some((_, hash)) = users.iter().find(|(name, _)| name.as_bytes() == user) {
            return self.hashing.verify(namespace, (*hash).to_owned(), password).await;
        }
        if let Some((_, hash)) = users.first() {
            self.hashing.discard(namespace, (*hash).to_owned(), password).await;
        }
        false
    }
}

/// User names with their password hashes.
fn users(texts: &BTreeMap<String, String>, format: SecretFormat) -> Vec<(&str, &str)> {
    match format {
        SecretFormat::Map => texts.iter().map(|(user, hash)| (user.as_str(), hash.trim())).collect(),
        SecretFormat::File => {
            let file = texts.get("auth").map_or("", String::as_str);
            let entries = file.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(':'));
            // A third field is a comment.
            entries.filter_map(|mut fields| Some((fields.next()?, fields.next()?.trim()))).collect()
        }
    }
}

/// User name and password.
fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let header = headers.get(AUTHORIZATION).filter(|header| header.len() <= HEADER_BYTES_MAX)?;
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_user_is_refused_only_after_hashing() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let (passwords, hash) = (Passwords::default(), bcrypt::hash("right", 4).unwrap());
            let users = [("ada", hash.as_str())];
            let check = |user: &'static [u8]| passwords.check("a", &users, user, b"right".to_vec());
            assert!(check(b"ada").await);
            // No hashing can finish while the only thread is taken.
            let (release, released) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || released.recv());
            let mut unknown = std::pin::pin!(check(b"bob"));
            assert!(futures::poll!(&mut unknown).is_pending());
            drop(release);
            assert!(!unknown.await);
        });
    }
}
