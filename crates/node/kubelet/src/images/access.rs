//! Decides whether a pod may use an image that is already on the node (KEP-2535, `KubeletEnsureSecretPulledImages`).
//!
//! An image pulled with credentials is available to pods with the same credentials. Other pods must pull it themselves,
//! which contacts the registry but downloads nothing. Images that reached the node by other means, or under versions
//! that kept no records, count as preloaded.
//!
//! Unlike in upstream, that is decided for each repository name and not for the image as a whole, so pulling the same
//! content does not take an imported image away from its pods.

use std::collections::HashMap;
use std::path::Path;

use isopod_cri::{Reference, v1};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::policy::CredentialVerification;
use super::records::{ImagePullCredentials, ImagePullSecret, ImagePulledRecord, Records, Source};

/// The most Secrets that are added to an image's record without a pull, as upstream, because namespaces may be created
/// without bound.
const SECRETS_NOTED_MAX: usize = 100;

/// Who may use an image.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Any pod.
    Open,
    /// Pods that have one of these credentials; see [`ImageAccess::admits`].
    Holders(ImagePullCredentials),
    /// No pod, unless it pulls the image.
    Closed,
}

/// Tracks the credentials with which images were pulled.
pub(crate) struct ImageAccess {
    records: Records,
    policy: CredentialVerification,
    /// Pulls in progress, by image. Locked while records are read or written.
    pulling: Mutex<HashMap<String, u32>>,
}

/// A pull in progress. If it is dropped without a result, its intent stays on disk, because the runtime may continue.
pub(crate) struct Pull<'a> {
    access: &'a ImageAccess,
    image: Reference,
}

impl ImageAccess {
    pub(crate) fn open(kubelet_dir: &Path, policy: CredentialVerification) -> std::io::Result<Self> {
        Ok(Self { records: Records::open(kubelet_dir)?, policy, pulling: Mutex::default() })
    }

    /// Resolves the pull intents of an earlier run for images that the runtime has. The credentials are unknown, so
    /// pods must pull these images again.
    pub(crate) fn take_over(&self, images: &[v1::Image], now: Timestamp) -> std::io::Result<()> {
        for intent in self.records.intents()? {
            let has = |image: &&v1::Image| {
                image.repo_tags.contains(&intent) || image.repo_digests.contains(&intent)
            };
            let Some(image) = images.iter().find(has) else { continue };
            let mut record = self.record_or_new(&image.id, now);
            if let Ok(name) = Reference::parse(&intent) {
                record.credential_mapping.entry(name.name()).or_default();
            }
            self.records.write_pulled(record)?;
            self.records.remove_intent(&intent)?;
        }
        Ok(())
    }

    /// Records a pull intent, after which the image does not count as preloaded.
    pub(crate) fn pull(&self, image: Reference) -> std::io::Result<Pull<'_>> {
        let mut pulling = self.pulling.lock();
        self.records.write_intent(&image.canonical())?;
        *pulling.entry(image.canonical()).or_default() += 1;
        Ok(Pull { access: self, image })
    }

    /// The IDs of those images that any pod may use under a name in this repository. A pull with a Secret does not
    /// change that.
    pub(crate) fn open_to_all(&self, image: &Reference, present: &[v1::Image]) -> Vec<String> {
        if self.policy != CredentialVerification::NeverVerifyPreloadedImages {
            return Vec::new();
        }
        let is_open = |found: &&v1::Image| {
            names_in_repository(image, found).first().is_some_and(|name| self.of(name, found) == Access::Open)
        };
        present.iter().filter(is_open).map(|found| found.id.clone()).collect()
    }

    /// Who may use the image that the runtime has found under this name.
    pub(crate) fn of(&self, image: &Reference, present: &v1::Image) -> Access {
        let pulling = self.pulling.lock();
        let name = image.canonical();
        let found = self.records.pulled(&present.id).and_then(|record| {
            let names: Vec<String> =
                names_in_repository(image, present).iter().map(Reference::canonical).collect();
            // A runtime also finds an image by its ID. A record without names is of an interrupted pull.
            let mut pulled = record.as_ref().is_some_and(|record| {
                let mapping = &record.credential_mapping;
                let is_public = mapping.values().any(|known| known.node_pods_accessible);
                !(is_public || names.contains(&name))
                    || mapping.is_empty()
                    || mapping.contains_key(&image.name())
            });
            // A pull by tag also adds a name with the digest.
            for name in names.iter().chain([&name]) {
                pulled = pulled || pulling.contains_key(name) || self.records.has_intent(name)?;
            }
            Ok((record, pulled))
        });
        let (record, pulled) = match found {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(image = name, %error, "failed to read image pull record");
                return Access::Closed;
            }
        };
        if !self.policy.requires_verification(&image.name(), pulled) {
            return Access::Open;
        }
        match record.and_then(|mut record| record.credential_mapping.remove(&image.name())) {
            Some(known) if known.node_pods_accessible => Access::Open,
            Some(known) if known != ImagePullCredentials::default() => Access::Holders(known),
            _ => Access::Closed,
        }
    }

    /// Whether a pod's credentials match the recorded ones. The same credentials match in any Secret, and the same
    /// Secret or service account matches even if its content has changed.
    pub(crate) fn admits(
        &self,
        image: &Reference,
        id: &str,
        known: &ImagePullCredentials,
        offered: &[Source],
        now: Timestamp,
    ) -> bool {
        let is_known = |source: &Source| matches!(source, Source::Account(account) if known.kubernetes_service_accounts.contains(account));
        if offered.iter().any(is_known) {
            return true;
        }
        let known = &known.kubernetes_secrets;
        let place =
            |secret: &ImagePullSecret| (secret.uid.clone(), secret.namespace.clone(), secret.name.clone());
        let is_room = known.len() < SECRETS_NOTED_MAX;
        let found = offered.iter().find_map(|source| {
            let Source::Secret(offered) = source else { return None };
            let is_same = |known: &ImagePullSecret| {
                known.credential_hash == offered.credential_hash
                    || (is_room && place(known) == place(offered))
            };
            known.iter().any(is_same).then_some((source, offered))
        });
        let Some((source, secret)) = found else { return false };
        if is_room && !known.contains(secret) {
            let _pulling = self.pulling.lock();
            if let Err(error) = self.note(image, id, Some(source), now) {
                tracing::warn!(image = image.canonical(), %error, "failed to update image pull record");
            }
        }
        true
    }

    fn note(
        &self,
        image: &Reference,
        id: &str,
        source: Option<&Source>,
        now: Timestamp,
    ) -> std::io::Result<()> {
        let mut record = self.record_or_new(id, now);
        if admit(record.credential_mapping.entry(image.name()).or_default(), source) {
            record.last_updated_time = now;
            self.records.write_pulled(record)?;
        }
        Ok(())
    }

    /// An unreadable record is replaced.
    fn record_or_new(&self, id: &str, now: Timestamp) -> ImagePulledRecord {
        self.records.pulled(id).ok().flatten().unwrap_or_else(|| ImagePulledRecord {
            last_updated_time: now,
            image_ref: id.to_owned(),
            credential_mapping: Default::default(),
        })
    }

    /// Forgets an image that was removed.
    pub(crate) fn forget(&self, id: &str) {
        let _pulling = self.pulling.lock();
        if let Err(error) = self.records.remove_pulled(id) {
            tracing::warn!(image = id, %error, "failed to remove image pull record");
        }
    }

    /// Forgets images that are not in `ids`, the node's image list at time `at`.
    pub(crate) fn keep(&self, ids: &[&str], at: Timestamp) {
        let _pulling = self.pulling.lock();
        for record in self.records.all_pulled().unwrap_or_default() {
            if record.last_updated_time < at && !ids.contains(&record.image_ref.as_str()) {
                let _ = self.records.remove_pulled(&record.image_ref);
            }
        }
    }
}

/// The names that an image has in the repository of `image`.
fn names_in_repository(image: &Reference, present: &v1::Image) -> Vec<Reference> {
    let names =
        present.repo_tags.iter().chain(&present.repo_digests).filter_map(|name| Reference::parse(name).ok());
    names.filter(|name| name.registry == image.registry && name.repository == image.repository).collect()
}

/// Adds the credentials of a pull to a record; a pull without any opens the image to all pods. Returns whether the
/// record changed.
fn admit(known: &mut ImagePullCredentials, source: Option<&Source>) -> bool {
    if known.node_pods_accessible {
        return false;
    }
    match source {
        None => {
            *known = ImagePullCredentials { node_pods_accessible: true, ..ImagePullCredentials::default() };
        }
        Some(Source::Account(account)) => {
            let accounts = &mut known.kubernetes_service_accounts;
            if accounts.contains(account) {
                return false;
            }
            accounts.push(account.clone());
            accounts.sort();
        }
        Some(Source::Secret(secret)) => {
            let secrets = &mut known.kubernetes_secrets;
            if secrets.contains(secret) {
                return false;
            }
            let order = |s: &ImagePullSecret| (s.namespace.clone(), s.name.clone(), s.uid.clone());
            secrets.retain(|other| order(other) != order(secret));
            secrets.push(secret.clone());
            secrets.sort_by_key(order);
        }
    }
    true
}

impl Pull<'_> {
    /// Records a successful pull. `source` is `None` if it used no credentials or those of the node.
    pub(crate) fn succeeded(self, id: &str, source: Option<&Source>, now: Timestamp) {
        let mut pulling = self.access.pulling.lock();
        match self.access.note(&self.image, id, source, now) {
            Ok(()) => self.end(&mut pulling),
            // The intent stays, so that the image does not count as preloaded.
            Err(error) => {
                tracing::warn!(image = self.image.canonical(), %error, "failed to write image pull record")
            }
        }
    }

    /// Nothing was pulled.
    pub(crate) fn failed(self) {
        let mut pulling = self.access.pulling.lock();
        self.end(&mut pulling);
    }

    /// Removes the intent with the last pull of the image.
    fn end(&self, pulling: &mut HashMap<String, u32>) {
        let image = self.image.canonical();
        if pulling.get(&image).is_none_or(|pulls| *pulls <= 1)
            && let Err(error) = self.access.records.remove_intent(&image)
        {
            tracing::warn!(image, %error, "failed to remove image pull intent");
        }
    }
}

impl Drop for Pull<'_> {
    fn drop(&mut self) {
        let mut pulling = self.access.pulling.lock();
        if let Some(pulls) = pulling.get_mut(&self.image.canonical()) {
            *pulls -= 1;
        }
        pulling.retain(|_, pulls| *pulls > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::records::ImagePullServiceAccount;
    use super::*;

    const ID: &str = "sha256:1";
    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn open(dir: &Path) -> ImageAccess {
        ImageAccess::open(dir, CredentialVerification::default()).unwrap()
    }

    fn name(text: &str) -> Reference {
        Reference::parse(text).unwrap()
    }

    fn secret(name: &str, hash: &str) -> Source {
        let [uid, namespace, name] = [format!("uid-{name}"), "default".to_owned(), name.to_owned()];
        Source::Secret(ImagePullSecret { uid, namespace, name, credential_hash: hash.to_owned() })
    }

    fn account(name: &str, uid: &str) -> Source {
        let [uid, namespace, name] = [uid, "default", name].map(str::to_owned);
        Source::Account(ImagePullServiceAccount { namespace, name, uid })
    }

    fn present(names: &[&str]) -> v1::Image {
        let (repo_digests, repo_tags) =
            names.iter().map(|name| (*name).to_owned()).partition(|name| name.contains('@'));
        v1::Image { id: ID.into(), repo_tags, repo_digests, ..v1::Image::default() }
    }

    /// Whether pods may use an image: those without credentials, and those with some.
    fn allowed_without_and_with(access: &ImageAccess, image: &str, offered: &Source) -> (bool, bool) {
        let image = name(image);
        match access.of(&image, &present(&[])) {
            Access::Open => (true, true),
            Access::Closed => (false, false),
            Access::Holders(known) => {
                (false, access.admits(&image, ID, &known, std::slice::from_ref(offered), NOW))
            }
        }
    }

    #[test]
    fn pulled_image_is_usable_only_with_credentials_that_pulled_it() {
        let dir = tempfile::tempdir().unwrap();
        let access = open(dir.path());
        let (own, other) = (secret("own", "a"), secret("other", "b"));
        assert_eq!(
            allowed_without_and_with(&access, "r.example/a:1", &other),
            (true, true),
            "it was imported"
        );
        access.pull(name("r.example/a:1")).unwrap().succeeded(ID, Some(&own), NOW);
        // A restart forgets nothing.
        let access = open(dir.path());
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &own), (false, true));
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &other), (false, false));
        assert_eq!(
            allowed_without_and_with(&access, "r.example/a:1", &secret("copy", "a")),
            (false, true),
            "the same credentials"
        );
        assert_eq!(
            allowed_without_and_with(&access, "r.example/a:1", &secret("own", "c")),
            (false, true),
            "the same Secret"
        );
        assert_eq!(
            allowed_without_and_with(&access, "r.example/a:1", &secret("new", "c")),
            (false, true),
            "what it says by now"
        );
        assert_eq!(
            allowed_without_and_with(&access, "r.example/b:1", &own),
            (false, false),
            "another name of the same image"
        );
        // A service account matches only itself; a recreated one is a different account.
        let pod = account("pod", "1");
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &pod), (false, false));
        access.pull(name("r.example/a:1")).unwrap().succeeded(ID, Some(&pod), NOW);
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &pod), (false, true));
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &own), (false, true));
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &account("pod", "2")), (false, false));
        // After an anonymous pull, every pod may use the image.
        access.pull(name("r.example/a:2")).unwrap().succeeded(ID, None, NOW);
        assert_eq!(allowed_without_and_with(&access, "r.example/a:1", &other), (true, true));
        access.forget(ID);
        assert_eq!(allowed_without_and_with(&access, "r.example/b:1", &other), (true, true));
    }

    #[test]
    fn image_of_an_interrupted_pull_still_needs_credential_verification() {
        let dir = tempfile::tempdir().unwrap();
        let access = open(dir.path());
        let (image, own) = ("docker.io/library/a:1", secret("own", "a"));
        access.pull(name("a:1")).unwrap().failed();
        assert_eq!(
            allowed_without_and_with(&access, "a:1", &own),
            (true, true),
            "nothing was pulled, so it was imported"
        );
        // The kubelet exited while the runtime continued the pull.
        drop(access.pull(name("a:1")).unwrap());
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (false, false));
        let access = open(dir.path());
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (false, false));
        let there = v1::Image { id: ID.into(), repo_tags: vec![image.into()], ..v1::Image::default() };
        access.take_over(&[there], NOW).unwrap();
        assert_eq!(access.records.intents().unwrap(), Vec::<String>::new());
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (false, false));
        access.pull(name("a:1")).unwrap().succeeded(ID, Some(&own), NOW);
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (false, true));
        // The record of a removed image is deleted, but not that of one pulled after the list was made.
        access.keep(&[], NOW);
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (false, true));
        access.keep(&[], Timestamp::MAX);
        assert_eq!(allowed_without_and_with(&access, "a:1", &own), (true, true));
    }

    #[test]
    fn an_imported_image_stays_usable_when_its_content_is_pulled() {
        let dir = tempfile::tempdir().unwrap();
        let (access, own) = (open(dir.path()), secret("own", "a"));
        let by_digest = format!("r.example/private@sha256:{}", "0".repeat(64));
        let image = present(&["r.example/imported:1", "r.example/private:1", &by_digest, "r.example/cut:1"]);
        let is_open = |access: &ImageAccess, text: &str| access.of(&name(text), &image) == Access::Open;
        let pull = access.pull(name("r.example/private:1")).unwrap();
        assert!(is_open(&access, "r.example/imported:1") && !is_open(&access, &by_digest));
        pull.succeeded(ID, Some(&own), NOW);
        drop(access.pull(name("r.example/cut:1")).unwrap());
        let access = open(dir.path());
        access.take_over(std::slice::from_ref(&image), NOW).unwrap();
        assert!(is_open(&access, "r.example/imported:1"));
        for closed in ["r.example/private:1", &by_digest, "r.example/cut:1", ID] {
            assert!(!is_open(&access, closed), "{closed}");
        }
        access.pull(name("r.example/public:1")).unwrap().succeeded(ID, None, NOW);
        assert!(is_open(&access, ID) && !is_open(&access, "r.example/private:1"));
        let open_to_all = |text: &str| access.open_to_all(&name(text), std::slice::from_ref(&image));
        assert_eq!(open_to_all("r.example/imported:2"), [ID]);
        assert!(open_to_all("r.example/private:2").is_empty() && open_to_all("r.example/new:1").is_empty());
    }
}
