//! Static pods: manifests in a directory, or one manifest file.
//!
//! The path is watched with inotify, and rescanned for what that misses, such as an edit of a symlink's target. Of
//! several manifests with one pod name the last in path order counts, as upstream.
//!
//! Unlike upstream, a pod keeps running if its manifest is removed and written again unchanged within 50 ms, so that
//! saving it in an editor does not restart a control plane pod.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use nix::sys::inotify::AddWatchFlags;

use super::source::Context;
use crate::pods::adoption::Adoption;
use crate::pods::manifest::{self, ManifestError, ManifestReader, PodValidator};
use crate::pods::name_of;
use crate::watch_dir::DirWatch;

/// When the kubelet first saw a static pod.
/// The time between rescans (upstream's default `fileCheckFrequency`).
const RESCAN: Duration = Duration::from_secs(20);
const EVENTS: AddWatchFlags = AddWatchFlags::IN_CLOSE_WRITE
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_MOVE)
    .union(AddWatchFlags::IN_DELETE)
    .union(AddWatchFlags::IN_MOVE_SELF)
    .union(AddWatchFlags::IN_DELETE_SELF);
/// Debounces changes, because editors write in several steps.
const SETTLE: Duration = Duration::from_millis(50);

/// The last seen state of the manifest directory.
#[derive(Default)]
struct Manifests {
    /// Pods and decoding warnings by manifest path.
    pods: BTreeMap<PathBuf, (Arc<Pod>, Vec<String>)>,
    /// Errors of the invalid manifests, so that each is reported once.
    faults: BTreeMap<PathBuf, String>,
    /// The pods that do not run because another manifest has their name.
    duplicates: BTreeMap<PathBuf, Arc<Pod>>,
}

/// The source of static pods.
pub(crate) struct StaticPods {
    cx: Arc<Context>,
    path: PathBuf,
    validate: PodValidator,
    adoption: Adoption,
    known: Manifests,
}

impl StaticPods {
    /// Starts the pods of the manifests at `path`, which must happen before anything looks for orphans.
    pub(crate) async fn start(cx: Arc<Context>, path: PathBuf, validate: PodValidator) -> Self {
        if !path.exists()
            && let Err(error) = fs::create_dir_all(&path)
        {
            tracing::warn!(path = %path.display(), %error, "failed to create static pod directory");
        }
        let adoption = if cx.config.upstream_root_dirs.is_empty() {
            Adoption::default()
        } else {
            Adoption::list(&*cx.runtime).await
        };
        let mut pods = Self { cx, path, validate, adoption, known: Manifests::default() };
        pods.rescan();
        pods
    }

    fn rescan(&mut self) {
        let config = &self.cx.config;
        let pods_dir = config.data_dir.join("pods");
        let reader = ManifestReader { node: &config.node_name, pods_dir: &pods_dir, validate: self.validate };
        match manifests(&self.path) {
            Ok(files) => {
                let found = scan(&self.path, files, reader, &mut self.adoption, &self.known);
                self.known = sync(&self.cx, found, &self.known);
            }
            // The pods keep running.
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "failed to read static pod directory")
            }
        }
    }
}

/// Watches the directory or file until shutdown.
pub(crate) async fn follow(mut pods: StaticPods) {
    let path = pods.path.clone();
    let mut watch: Option<DirWatch> = None;
    loop {
        // The path may lead to another inode by now.
        let watched = match watch.take() {
            Some(watch) => watch.add(&path, EVENTS).map(|()| watch),
            None => DirWatch::new(&path, EVENTS),
        };
        match watched {
            Ok(new) => watch = Some(new),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "failed to watch static pod directory")
            }
        }
        pods.rescan();
        let Some(changes) = &mut watch else {
            tokio::time::sleep(RESCAN).await;
            continue;
        };
        let changed = tokio::time::timeout(RESCAN, changes.changed()).await;
        tokio::time::sleep(SETTLE).await;
        changes.drain();
        if let Ok(Err(error)) = changed {
            tracing::warn!(path = %path.display(), %error, "failed to watch static pod directory");
            watch = None;
        }
    }
}

/// Reconciles the static pods with the manifests that were found, and returns those.
fn sync(cx: &Arc<Context>, found: Manifests, known: &Manifests) -> Manifests {
    for (path, error) in &found.faults {
        if known.faults.get(path) != Some(error) {
            tracing::warn!(path = %path.display(), %error, "failed to load static pod manifest");
            let text = format!("static pod manifest {}: {error}", path.display());
            cx.events.node(true, "InvalidManifest", text);
            if let Some(pod) = found.duplicates.get(path) {
                let text =
                    format!("Error validating pod from file due to duplicate pod name, ignoring: {error}");
                cx.events.pod(pod, None, true, "FailedValidation", text);
            }
        }
    }
    // Removals come first, because a new pod waits only for namesakes that are marked as removed.
    for (pod, _) in known.pods.values() {
        if !found.has(pod) {
            cx.pods.remove(pod.uid(), None);
        }
    }
    for (path, (pod, remarks)) in &found.pods {
        if !known.has(pod) {
            for remark in remarks {
                tracing::warn!(path = %path.display(), "static pod manifest: {remark}");
            }
            add(cx, pod);
        }
    }
    found
}

/// Starts a new static pod.
pub(super) fn add(cx: &Arc<Context>, pod: &Pod) {
    let mut pod = pod.clone();
    let seen = format!("{:.9}", cx.clock.now());
    pod.metadata_mut().annotations_mut().insert(super::CONFIG_SEEN, seen);
    (cx.apply)(Arc::new(pod), true);
}

impl Manifests {
    fn has(&self, pod: &Pod) -> bool {
        self.pods.values().any(|(own, _)| own.uid() == pod.uid())
    }
}

/// Reads the files, and keeps one pod of each name.
fn scan(
    named: &Path,
    files: Vec<PathBuf>,
    reader: ManifestReader<'_>,
    adoption: &mut Adoption,
    known: &Manifests,
) -> Manifests {
    let mut found = Manifests::default();
    for path in files.into_iter().rev() {
        let entry = match manifest::read(named, &path, reader) {
            Ok((mut pod, remarks)) => {
                adoption.apply(&mut pod, &path);
                (Arc::new(pod), remarks)
            }
            Err(error) => {
                found.faults.insert(path.clone(), error.to_string());
                // An invalid edit must not stop the running pod.
                let Some(entry) = known.pods.get(&path) else { continue };
                entry.clone()
            }
        };
        let name = name_of(&entry.0);
        if let Some((other, _)) = found.pods.iter().find(|(_, (pod, _))| name_of(pod) == name) {
            let error = ManifestError::DuplicatePod { name, other: other.display().to_string() };
            found.faults.insert(path.clone(), error.to_string());
            found.duplicates.insert(path, entry.0);
        } else {
            found.pods.insert(path, entry);
        }
    }
    found
}

/// The manifest files at a path, in order.
fn manifests(path: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(vec![path.to_owned()]),
        other => other?,
    };
    let mut out = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.path().is_file() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
            out.push(entry.path());
        }
    }
    out.sort();
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: x}]}\n";

    fn scan(dir: &Path, known: &Manifests) -> Manifests {
        let reader = ManifestReader { node: "n1", pods_dir: dir, validate: |_| Vec::new() };
        super::scan(dir, manifests(dir).unwrap(), reader, &mut Adoption::default(), known)
    }

    #[test]
    fn only_one_of_two_manifests_with_the_same_pod_name_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (first, last) = (dir.path().join("web.yaml"), dir.path().join("web.yaml.bak"));
        fs::write(&first, MANIFEST).unwrap();
        fs::write(&last, MANIFEST).unwrap();
        let found = scan(dir.path(), &Manifests::default());
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&last]);
        assert!(found.faults[&first].contains("default/web-n1 is also defined in"));
        fs::write(&last, "kind: Service").unwrap();
        let found = scan(dir.path(), &found);
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&last], "an invalid edit changes nothing");
        fs::remove_file(&last).unwrap();
        let found = scan(dir.path(), &found);
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&first]);
        assert!(found.faults.is_empty());
    }

    #[test]
    fn a_manifest_that_other_users_can_write_does_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("web.yaml");
        fs::write(&path, MANIFEST).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o666)).unwrap();
        let found = scan(dir.path(), &Manifests::default());
        assert!(found.pods.is_empty() && found.faults[&path].contains("chmod go-w"));
    }

    #[test]
    fn the_path_may_be_a_file_or_missing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web.yaml");
        assert!(manifests(&file).unwrap().is_empty());
        fs::write(&file, MANIFEST).unwrap();
        assert_eq!(manifests(&file).unwrap(), [file]);
    }
}
