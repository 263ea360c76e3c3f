//! Static pods: manifests in a directory, watched with inotify.
//!
//! A pod's UID is a hash of its manifest, file path and node name, so it is stable across restarts and changes with the
//! manifest. Of several manifests with one pod name the last in path order counts, as upstream.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_api::Value;
use isopod_api::codec::{self, Decoded, FieldValidation, MediaType};
use k8s_openapi::api::core::v1::{Pod, Toleration};
use nix::sys::inotify::AddWatchFlags;
use sha2::{Digest, Sha256};

use crate::kubelet::Kubelet;
use crate::pods::{CONFIG_HASH, CONFIG_SOURCE, name_of, worker};
use crate::watch_dir::DirWatch;

/// Why a static pod manifest is rejected. Messages are shown in the `InvalidManifest` event.
#[derive(Debug, thiserror::Error)]
enum ManifestError {
    #[error("{0} bytes are more than {MANIFEST_MAX}")]
    TooLarge(u64),
    #[error("the Pod schema is not available")]
    NoSchema,
    #[error("apiVersion and kind are {version:?} and {kind:?}, expected \"v1\" and \"Pod\"")]
    NotAPod { version: String, kind: String },
    #[error("line {line}: {source}")]
    DecodeAt { line: usize, source: codec::DecodeError },
    #[error("no name")]
    NoName,
    #[error("no spec")]
    NoSpec,
    #[error("no containers")]
    NoContainers,
    #[error("{namespace}/{name}: {problem}")]
    InvalidPodName { namespace: String, name: String, problem: String },
    #[error("spec.ephemeralContainers: a static pod may have none")]
    EphemeralContainers,
    #[error("static pods may not reference {0}")]
    ApiReference(&'static str),
    #[error("spec.{list}: name {name:?}: {problem}")]
    InvalidName { list: &'static str, name: String, problem: String },
    #[error("spec.{list}: name {name:?} is duplicated")]
    DuplicateName { list: &'static str, name: String },
    #[error("ignored, because pod {name} is also defined in {other}")]
    DuplicatePod { name: String, other: String },
    /// Decoding warnings, such as a misspelt field, often explain the error.
    #[error("{source} ({warnings})")]
    WithWarnings { source: Box<Self>, warnings: String },
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
    #[error(transparent)]
    Deserialize(#[from] serde_json::Error),
}

/// Larger manifests are refused.
const MANIFEST_MAX: u64 = 1 << 20;
/// Debounces changes, because editors write in several steps.
const SETTLE: std::time::Duration = std::time::Duration::from_millis(50);

/// The last seen state of the manifest directory.
#[derive(Default)]
struct Manifests {
    /// Pods and decoding warnings by manifest path.
    pods: BTreeMap<PathBuf, (Arc<Pod>, Vec<String>)>,
    /// Errors of the invalid manifests, so that each is reported once.
    faults: BTreeMap<PathBuf, String>,
}

/// Watches the directory until shutdown.
pub(crate) async fn follow(kubelet: Arc<Kubelet>, dir: PathBuf) {
    if let Err(error) = fs::create_dir_all(&dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to create static pod directory");
        return;
    }
    let flags = AddWatchFlags::IN_CLOSE_WRITE
        | AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_MOVED_FROM
        | AddWatchFlags::IN_DELETE;
    let mut watch = match DirWatch::new(&dir, flags) {
        Ok(watch) => watch,
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "failed to watch static pod directory");
            return;
        }
    };
    let mut known = Manifests::default();
    loop {
        sync(&kubelet, &dir, &mut known);
        tokio::select! {
            changed = watch.changed() => if let Err(error) = changed {
                tracing::warn!(dir = %dir.display(), %error, "failed to watch static pod directory");
                return;
            },
            () = kubelet.shutdown.cancelled() => return,
        }
        tokio::time::sleep(SETTLE).await;
        watch.drain();
    }
}

/// Reconciles the static pods with the directory.
fn sync(kubelet: &Arc<Kubelet>, dir: &Path, known: &mut Manifests) {
    let found = scan(dir, &kubelet.config.node_name, known);
    for (path, error) in &found.faults {
        if known.faults.get(path) != Some(error) {
            tracing::warn!(path = %path.display(), %error, "failed to load static pod manifest");
            let text = format!("static pod manifest {}: {error}", path.display());
            kubelet.node_event(true, "InvalidManifest", text);
        }
    }
    // Removals come first, because a new pod waits only for namesakes that are marked as removed.
    for (pod, _) in known.pods.values() {
        if !found.has(pod) {
            kubelet.pods.remove(pod.metadata.uid.as_deref().unwrap_or_default(), None);
        }
    }
    for (path, (pod, remarks)) in &found.pods {
        if !known.has(pod) {
            for remark in remarks {
                tracing::warn!(path = %path.display(), "static pod manifest: {remark}");
            }
            worker::apply(kubelet, pod.clone(), true);
        }
    }
    *known = found;
}

impl Manifests {
    fn has(&self, pod: &Pod) -> bool {
        self.pods.values().any(|(own, _)| own.metadata.uid == pod.metadata.uid)
    }
}

/// Reads the directory, and keeps one pod of each name.
fn scan(dir: &Path, node: &str, known: &Manifests) -> Manifests {
    let mut found = Manifests::default();
    for path in manifests(dir).into_iter().rev() {
        let entry = match read(&path, node) {
            Ok((pod, remarks)) => (Arc::new(pod), remarks),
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
            found.faults.insert(path, error.to_string());
        } else {
            found.pods.insert(path, entry);
        }
    }
    found
}

fn manifests(dir: &Path) -> Vec<PathBuf> {
    let mut out: Vec<PathBuf> = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .filter_map(Result::ok)
        .map(|e| e.path())
        .filter(|p| p.is_file() && !p.file_name().is_some_and(|n| n.to_string_lossy().starts_with('.')))
        .collect();
    out.sort();
    out
}

/// Reads one manifest and applies API defaults. Returns the pod and any warnings.
fn read(path: &Path, node: &str) -> Result<(Pod, Vec<String>), ManifestError> {
    let size = fs::metadata(path)?.len();
    if size > MANIFEST_MAX {
        return Err(ManifestError::TooLarge(size));
    }
    let bytes = fs::read(path)?;
    parse(&bytes, path, node)
}

/// Decodes a YAML or JSON manifest, and reports its unknown fields.
fn decode(manifest: &[u8]) -> Result<Decoded, ManifestError> {
    let schema = &isopod_api::facts::builtin().kind("", "v1", "Pod").ok_or(ManifestError::NoSchema)?.schema;
    match codec::peek(manifest, MediaType::Yaml)? {
        (version, kind) if version == "v1" && kind == "Pod" => {}
        (version, kind) => {
            return Err(ManifestError::NotAPod { version, kind });
        }
    }
    codec::decode(manifest, MediaType::Yaml, schema, FieldValidation::Warn).map_err(|error| {
        match codec::fault_line(manifest, schema) {
            Some(line) => ManifestError::DecodeAt { line, source: error },
            None => error.into(),
        }
    })
}

fn parse(manifest: &[u8], path: &Path, node: &str) -> Result<(Pod, Vec<String>), ManifestError> {
    let Decoded { value, mut warnings, lookalike } = decode(manifest)?;
    warnings.extend(lookalike);
    match pod(value, manifest, path, node) {
        Ok(pod) => Ok((pod, warnings)),
        Err(error) if warnings.is_empty() => Err(error),
        // An unknown field is likely a misspelling of the missing one.
        Err(error) => {
            Err(ManifestError::WithWarnings { source: Box::new(error), warnings: warnings.join(", ") })
        }
    }
}

/// The pod as it runs on the node.
fn pod(mut value: Value, manifest: &[u8], path: &Path, node: &str) -> Result<Pod, ManifestError> {
    isopod_api::defaults::apply("", "v1", "Pod", &mut value);
    let mut pod: Pod = isopod_api::object::typed(&value)?;
    let name = pod.metadata.name.clone().filter(|n| !n.is_empty()).ok_or(ManifestError::NoName)?;
    let mut hash = Sha256::new();
    for part in [node.as_bytes(), path.as_os_str().as_encoded_bytes(), manifest] {
        hash.update(part);
        hash.update([0]);
    }
    let hash: String = hash.finalize().iter().take(16).map(|b| format!("{b:02x}")).collect();
    let name = format!("{name}-{node}");
    let namespace = pod.metadata.namespace.get_or_insert_with(|| "default".into()).clone();
    let problems = isopod_api::names::is_dns1123_subdomain(&name);
    let problems = problems.into_iter().chain(isopod_api::names::is_dns1123_label(&namespace));
    if let Some(problem) = problems.into_iter().next() {
        return Err(ManifestError::InvalidPodName { namespace, name, problem: problem.to_string() });
    }
    check_names(&pod)?;
    if let Some(resource) = isopod_kubelet_core::static_pod::api_reference(&pod) {
        return Err(ManifestError::ApiReference(resource));
    }
    pod.metadata.name = Some(name);
    pod.metadata.uid = Some(hash.clone());
    pod.metadata.generation = Some(1);
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(CONFIG_HASH.into(), hash);
    annotations.insert(CONFIG_SOURCE.into(), "file".into());
    let spec = pod.spec.as_mut().ok_or(ManifestError::NoSpec)?;
    if spec.containers.is_empty() {
        return Err(ManifestError::NoContainers);
    }
    spec.node_name = Some(node.to_owned());
    // Static pods are not evicted by taints.
    spec.tolerations.get_or_insert_default().push(Toleration {
        effect: Some("NoExecute".into()),
        operator: Some("Exists".into()),
        ..Toleration::default()
    });
    pod.status = None;
    Ok(pod)
}

/// Names become directories and labels; the API server checks those of other pods.
fn check_names(pod: &Pod) -> Result<(), ManifestError> {
    let Some(spec) = &pod.spec else { return Ok(()) };
    if spec.ephemeral_containers.as_ref().is_some_and(|list| !list.is_empty()) {
        return Err(ManifestError::EphemeralContainers);
    }
    let containers = spec.containers.iter().map(|c| ("containers", &c.name));
    let init = spec.init_containers.iter().flatten().map(|c| ("initContainers", &c.name));
    let volumes = spec.volumes.iter().flatten().map(|v| ("volumes", &v.name));
    let mut seen = BTreeSet::new();
    for (list, name) in containers.chain(init).chain(volumes) {
        if let Some(problem) = isopod_api::names::is_dns1123_label(name).into_iter().next() {
            return Err(ManifestError::InvalidName {
                list,
                name: name.clone(),
                problem: problem.to_string(),
            });
        }
        // Init and main containers share one namespace of names.
        if !seen.insert((list == "volumes", name)) {
            return Err(ManifestError::DuplicateName { list, name: name.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::saved;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: x}]}\n";

    fn pod(manifest: &str) -> Result<Pod, ManifestError> {
        parse(manifest.as_bytes(), Path::new("/m/a.yaml"), "n1").map(|(pod, _)| pod)
    }

    #[test]
    fn identity_follows_the_manifest() {
        let a = pod(MANIFEST).unwrap();
        assert_eq!(a.metadata.name.as_deref(), Some("web-n1"));
        assert_eq!(a.spec.as_ref().unwrap().restart_policy.as_deref(), Some("Always"));
        let again = pod(MANIFEST).unwrap();
        assert_eq!(a.metadata.uid, again.metadata.uid);
        let changed = pod(&MANIFEST.replace("image: x", "image: z")).unwrap();
        assert_ne!(a.metadata.uid, changed.metadata.uid);
        assert!(
            pod("kind: Service\napiVersion: v1").unwrap_err().to_string().contains(r#""v1" and "Service""#)
        );
        assert!(pod(&MANIFEST.replace("web", "../x")).is_err());
        let error = pod(&MANIFEST.replace("spec: {", "spec: {serviceAccountName: a, ")).unwrap_err();
        assert_eq!(error.to_string(), "static pods may not reference serviceaccounts");
    }

    #[test]
    fn one_pod_of_a_name_runs() {
        let dir = tempfile::tempdir().unwrap();
        let (first, last) = (dir.path().join("web.yaml"), dir.path().join("web.yaml.bak"));
        fs::write(&first, MANIFEST).unwrap();
        fs::write(&last, MANIFEST).unwrap();
        let found = scan(dir.path(), "n1", &Manifests::default());
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&last]);
        assert!(found.faults[&first].contains("default/web-n1 is also defined in"));
        fs::write(&last, "kind: Service").unwrap();
        let found = scan(dir.path(), "n1", &found);
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&last], "an invalid edit changes nothing");
        fs::remove_file(&last).unwrap();
        let found = scan(dir.path(), "n1", &found);
        assert_eq!(found.pods.keys().collect::<Vec<_>>(), [&first]);
        assert!(found.faults.is_empty());
    }

    #[test]
    fn is_read_however_it_was_saved() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\n  annotations:\n    place: Orléans\nspec:\n  \
                    shareProcessNamespace: yes\n  containers:\n  - name: c\n    image: x\n  volumes:\n  - name: s\n    \
                    downwardAPI:\n      defaultMode: 0440\n";
        let read = |manifest: &[u8]| {
            let (pod, remarks) = parse(manifest, Path::new("/m/a.yaml"), "n1")?;
            let place = pod.metadata.annotations.and_then(|mut all| all.remove("place"));
            let spec = pod.spec.ok_or(ManifestError::NoSpec)?;
            let volume = spec.volumes.and_then(|mut volumes| volumes.remove(0).downward_api);
            Ok::<_, ManifestError>((
                place,
                spec.share_process_namespace,
                volume.and_then(|volume| volume.default_mode),
                remarks,
            ))
        };
        let want = (Some("Orléans".to_owned()), Some(true), Some(0o440), Vec::new());
        for file in saved(text) {
            file.check(read(&file.bytes).map_err(|error| error.to_string()), &want);
        }
        let json = isopod_api::yaml::read(text.as_bytes()).unwrap().value;
        for json in [format!("{json}"), format!("{json:#}")] {
            assert_eq!(read(json.as_bytes()).unwrap(), want.clone());
        }
    }

    #[test]
    fn faults_name_line_and_field() {
        let with = |more: &str| {
            format!(
                "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\nspec:\n  containers:\n  - name: c\n    image: x\n{more}"
            )
        };
        for (more, want) in [
            (
                "    ports:\n    - containerPort: '80'\n",
                "line 10: json: cannot unmarshal string into Go struct field ContainerPort.spec.containers.ports.containerPort of type int32",
            ),
            ("   tty: true\n", "line 9: "),
            ("    image:\u{A0}y\n", "line 9, column 11 has U+00A0, a non-breaking space"),
            ("    \u{200B}tty: true\n  - image: z\n", "line 9, column 5 has U+200B, a zero-width space"),
        ] {
            let error = pod(&with(more)).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        }
        let error = parse(b"kind: Pod\n# M\xfcller\n", Path::new("/m/a.yaml"), "n1").unwrap_err().to_string();
        assert!(error.contains("line 2: byte 0xfc is not UTF-8"), "{error}");
        let (_, remarks) =
            parse(with("    imagePullpolicy: Never\n").as_bytes(), Path::new("/m/a.yaml"), "n1").unwrap();
        assert_eq!(remarks, [r#"unknown field "spec.containers[0].imagePullpolicy""#]);
    }

    #[test]
    fn names_that_become_paths_are_checked() {
        let refused = |spec: &str| {
            let text = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec: {{{spec}}}\n");
            pod(&text).unwrap_err().to_string()
        };
        for name in ["../../x", "..", "a/b", "/etc", "''", "A", "a.b"] {
            let error = refused(&format!("containers: [{{name: {name}, image: x}}]"));
            assert!(error.starts_with("spec.containers: name "), "{name}: {error}");
            let other = "containers: [{name: c, image: x}]";
            let error = refused(&format!("{other}, initContainers: [{{name: {name}, image: x}}]"));
            assert!(error.starts_with("spec.initContainers: name "), "{name}: {error}");
            let error = refused(&format!("{other}, volumes: [{{name: {name}, emptyDir: {{}}}}]"));
            assert!(error.starts_with("spec.volumes: name "), "{name}: {error}");
        }
        let error = refused("containers: [{name: c, image: x}], initContainers: [{name: c, image: x}]");
        assert_eq!(error, "spec.initContainers: name \"c\" is duplicated");
        let error =
            refused("containers: [{name: c, image: x}], ephemeralContainers: [{name: ../e, image: x}]");
        assert_eq!(error, "spec.ephemeralContainers: a static pod may have none");
    }
}
