//! Decodes and validates a static pod manifest.
//!
//! A pod's UID is a hash of the decoded manifest, its file path or URL and the node name, so it is stable across restarts and
//! cosmetic edits. Unlike upstream, `metadata.uid` in a manifest is not used: every real edit replaces the pod.
//!
//! A change of the Kubernetes release replaces no pod: one that has been started keeps its UID, and is not validated again.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use isopod_api::Value;
use isopod_api::codec::{self, Decoded, FieldValidation, MediaType};
use isopod_api::facts::Facts;
use isopod_api::field::ErrorList;
use isopod_api::kind::ApiObject;
use isopod_api::release::{Release, Selection};
use isopod_api::schema::Schema;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodSpec, TaintEffect, Toleration, TolerationOperator};
use isopod_api::view::meta::ObjectMeta;
use sha2::{Digest, Sha256};

use crate::pods::{CONFIG_HASH, CONFIG_SOURCE, URL_SOURCE};

/// Validates a new pod as the API server does.
pub type PodValidator = fn(&Value) -> ErrorList;

/// The node for which manifests are read.
#[derive(Clone, Copy)]
pub(super) struct ManifestReader<'a> {
    pub(super) node: &'a str,
    /// The directory that has a subdirectory for each pod, by UID.
    pub(super) pods_dir: &'a Path,
    pub(super) validate: PodValidator,
}

/// Where a manifest is from.
#[derive(Clone, Copy)]
enum Origin<'a> {
    File(&'a Path),
    Url(&'a str),
}

/// Why a static pod manifest is rejected. Messages are shown in the `InvalidManifest` event.
#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("the manifest has {0} bytes, more than the limit of {MANIFEST_MAX}")]
    TooLarge(u64),
    #[error("the Pod schema is not available")]
    NoSchema,
    #[error(
        "apiVersion and kind are {version:?} and {kind:?}, expected \"v1\" and \"Pod\"; only static pods belong here, \
         and `isopod server` applies other kinds from <data-dir>/addons"
    )]
    NotAPod { version: String, kind: String },
    #[error("line {line}: {source}")]
    DecodeAt { line: usize, source: codec::DecodeError },
    #[error("items is not a list of pods")]
    Items,
    #[error("items[{index}]: {source}")]
    Item { index: usize, source: Box<Self> },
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
    #[error("invalid pod: {0}")]
    Invalid(String),
    #[error("ignored, because pod {name} is also defined in {other}")]
    DuplicatePod { name: String, other: String },
    /// Decoding warnings, such as a misspelt field, often explain the error.
    #[error("{source} ({warnings})")]
    WithWarnings { source: Box<Self>, warnings: String },
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
}

/// Larger manifests are refused.
const MANIFEST_MAX: u64 = 1 << 20;

/// Reads one manifest and applies API defaults. Returns the pod and any warnings. `named` is the static pod path.
pub(super) fn read(
    named: &Path,
    path: &Path,
    reader: ManifestReader<'_>,
) -> Result<(Pod, Vec<String>), ManifestError> {
    let size = fs::metadata(path)?.len();
    if size > MANIFEST_MAX {
        return Err(ManifestError::TooLarge(size));
    }
    let bytes = isopod_files::trusted::read_below(named, path)?;
    parse(&bytes, path, reader)
}

/// Decodes a URL's response, which is a Pod, a PodList or empty. One invalid pod makes all of it invalid.
pub(super) fn parse_response(
    body: &[u8],
    url: &str,
    reader: ManifestReader<'_>,
) -> Result<Vec<(Pod, Vec<String>)>, ManifestError> {
    if body.is_empty() {
        return Ok(Vec::new());
    }
    let (version, kind) = codec::peek(body, MediaType::Yaml)?;
    if version != "v1" || kind != "PodList" {
        return Ok(vec![parse_from(body, Origin::Url(url), reader)?]);
    }
    let list = Value::from_json(body).or_else(|_| isopod_api::yaml::read(body).map(|read| read.value));
    let list = list.map_err(|error| codec::DecodeError::Syntax(error.to_string()))?;
    let items: &[Value] = match &list["items"] {
        Value::Null => &[],
        items => items
            .as_array()
            .filter(|items| items.iter().all(Value::is_object))
            .ok_or(ManifestError::Items)?
            .as_slice(),
    };
    let pod = |(index, item): (usize, &Value)| {
        let item = Pod::of(item).clone().with(Pod::API_VERSION, "v1").with(Pod::KIND, "Pod");
        parse_from(item.json().to_string().as_bytes(), Origin::Url(url), reader)
            .map_err(|error| ManifestError::Item { index, source: Box::new(error) })
    };
    items.iter().enumerate().map(pod).collect()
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

fn parse(
    manifest: &[u8],
    path: &Path,
    reader: ManifestReader<'_>,
) -> Result<(Pod, Vec<String>), ManifestError> {
    parse_from(manifest, Origin::File(path), reader)
}

fn parse_from(
    manifest: &[u8],
    origin: Origin<'_>,
    reader: ManifestReader<'_>,
) -> Result<(Pod, Vec<String>), ManifestError> {
    let Decoded { value, mut warnings, lookalike } = decode(manifest)?;
    warnings.extend(lookalike);
    match pod(value, manifest, origin, reader, !warnings.is_empty()) {
        Ok(pod) => Ok((pod, warnings)),
        Err(error) if warnings.is_empty() => Err(error),
        // An unknown field is likely a misspelling of the missing one.
        Err(error) => {
            Err(ManifestError::WithWarnings { source: Box::new(error), warnings: warnings.join(", ") })
        }
    }
}

/// The pod as it runs on the node. `is_partial` if `value` may lack fields of the manifest.
fn pod(
    mut value: Value,
    manifest: &[u8],
    origin: Origin<'_>,
    reader: ManifestReader<'_>,
    is_partial: bool,
) -> Result<Pod, ManifestError> {
    let node = reader.node;
    let (path, source) = match origin {
        Origin::File(path) => (path, "file"),
        Origin::Url(url) => (Path::new(url), URL_SOURCE),
    };
    // Defaults are left out, since they may change with a release.
    let (of_bytes, of_fields) = (uid(node, path, manifest), uid(node, path, value.to_string().as_bytes()));
    let started = started_uid(reader.pods_dir, &of_bytes, &of_fields);
    let is_started = started.is_some();
    let hash = started.unwrap_or(of_fields);
    let mut implemented = implemented_fields(&value)?;
    for value in [&mut value, &mut implemented] {
        isopod_api::defaults::apply("", "v1", "Pod", value);
    }
    let mut pod = Pod::from_json(implemented.without_nulls());
    pod.complete_type();
    if pod.name().is_empty() {
        return Err(ManifestError::NoName);
    }
    let name = format!("{}-{node}", pod.name());
    let namespace = if pod.namespace().is_empty() { "default" } else { pod.namespace() }.to_owned();
    let problems = isopod_api::names::is_dns1123_subdomain(&name);
    let problems = problems.into_iter().chain(isopod_api::names::is_dns1123_label(&namespace));
    if let Some(problem) = problems.into_iter().next() {
        return Err(ManifestError::InvalidPodName { namespace, name, problem: problem.to_string() });
    }
    check_names(&pod)?;
    if let Some(resource) = isopod_kubelet_core::static_pod::api_reference(&pod) {
        return Err(ManifestError::ApiReference(resource));
    }
    let metadata = pod.metadata_mut().set(ObjectMeta::NAMESPACE, namespace).set(ObjectMeta::NAME, name);
    let annotations = metadata.set(ObjectMeta::UID, &hash).annotations_mut();
    annotations.insert(CONFIG_HASH, &hash);
    annotations.insert(CONFIG_SOURCE, source);
    let spec = pod.field_mut(Pod::SPEC).ok_or(ManifestError::NoSpec)?;
    if spec.containers().is_empty() {
        return Err(ManifestError::NoContainers);
    }
    spec.set(PodSpec::NODE_NAME, node);
    isopod_kubelet_core::static_pod::default_pod_level(spec);
    // The mirror pods of files are not evicted by taints.
    if matches!(origin, Origin::File(_)) {
        let toleration = Toleration::default()
            .with(Toleration::EFFECT, TaintEffect::NoExecute)
            .with(Toleration::OPERATOR, TolerationOperator::Exists);
        if let Some(tolerations) = spec.field_mut(PodSpec::TOLERATIONS) {
            tolerations
                .retain(|own| own.clone().with(Toleration::TOLERATION_SECONDS, None::<i64>) != toleration);
        }
        spec.push(PodSpec::TOLERATIONS, toleration);
    }
    pod.remove(Pod::STATUS);
    let errors: Vec<String> = (reader.validate)(&value).iter().map(ToString::to_string).collect();
    if !errors.is_empty() && !is_started {
        return Err(ManifestError::Invalid(format!("[{}]", errors.join(", "))));
    }
    if (is_partial || is_started)
        && let Err(error) = mark(&reader.pods_dir.join(&hash), &of_bytes)
    {
        tracing::debug!(uid = hash, %error, "failed to record the manifest of static pod");
    }
    Ok(pod)
}

/// The last release whose pod fields the kubelet implements.
const IMPLEMENTED: Release = Release::V1_36;

/// A decoded pod without the fields of later releases, so that it and its mirror pod are the same in every release.
fn implemented_fields(pod: &Value) -> Result<Value, ManifestError> {
    static SCHEMA: LazyLock<Option<Schema>> = LazyLock::new(|| {
        Some(Facts::load(&Selection::of(IMPLEMENTED)).kind("", "v1", "Pod")?.schema.clone())
    });
    if Release::current() <= IMPLEMENTED {
        return Ok(pod.clone());
    }
    let schema = SCHEMA.as_ref().ok_or(ManifestError::NoSchema)?;
    Ok(codec::normalize(pod.clone(), schema, FieldValidation::Ignore)?.value)
}

/// The UID under which a pod was started from this manifest, if one was. Older versions of isopod hashed the bytes.
fn started_uid(pods_dir: &Path, of_bytes: &str, of_fields: &str) -> Option<String> {
    if let Some(uid) = [of_bytes, of_fields].into_iter().find(|uid| pods_dir.join(uid).exists()) {
        return Some(uid.to_owned());
    }
    let mut pods = fs::read_dir(pods_dir).ok()?.flatten();
    pods.find(|pod| pod.path().join(marker(of_bytes)).exists())?.file_name().into_string().ok()
}

/// Records in a pod's directory which manifest it is from. A later release may have other fields than this one, and
/// would then compute another UID.
fn mark(pod_dir: &Path, of_bytes: &str) -> std::io::Result<()> {
    let marker = pod_dir.join(marker(of_bytes));
    if !pod_dir.exists() {
        fs::create_dir(pod_dir)?;
    }
    if marker.exists() { Ok(()) } else { fs::write(marker, "") }
}

fn marker(of_bytes: &str) -> String {
    format!("manifest-{of_bytes}")
}

fn uid(node: &str, path: &Path, content: &[u8]) -> String {
    let mut hash = Sha256::new();
    for part in [node.as_bytes(), path.as_os_str().as_encoded_bytes(), content] {
        hash.update(part);
        hash.update([0]);
    }
    hash.finalize().iter().take(16).map(|b| format!("{b:02x}")).collect()
}

/// Names become directories and labels; the API server checks those of other pods.
fn check_names(pod: &Pod) -> Result<(), ManifestError> {
    let spec = pod.spec();
    if !spec.ephemeral_containers().is_empty() {
        return Err(ManifestError::EphemeralContainers);
    }
    let containers = spec.containers().iter().map(|c| ("containers", c.name()));
    let init = spec.init_containers().iter().map(|c| ("initContainers", c.name()));
    let volumes = spec.volumes().iter().map(|v| ("volumes", v.name()));
    let mut seen = BTreeSet::new();
    for (list, name) in containers.chain(init).chain(volumes) {
        if let Some(problem) = isopod_api::names::is_dns1123_label(name).into_iter().next() {
            return Err(ManifestError::InvalidName {
                list,
                name: name.to_owned(),
                problem: problem.to_string(),
            });
        }
        // Init and main containers share one namespace of names.
        if !seen.insert((list == "volumes", name)) {
            return Err(ManifestError::DuplicateName { list, name: name.to_owned() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use isopod_api::view::core::RestartPolicy;

    use super::*;
    use isopod_testkit::saved;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: x}]}\n";

    fn reader() -> ManifestReader<'static> {
        ManifestReader {
            node: "n1",
            pods_dir: Path::new("/nonexistent"),
            validate: isopod_apiserver::validate_pod,
        }
    }

    fn pod(manifest: &str) -> Result<Pod, ManifestError> {
        parse(manifest.as_bytes(), Path::new("/m/a.yaml"), reader()).map(|(pod, _)| pod)
    }

    #[test]
    fn static_pod_uid_changes_only_with_the_manifest_content() {
        let a = pod(MANIFEST).unwrap();
        assert_eq!(a.name(), "web-n1");
        assert_eq!(a.spec().restart_policy(), RestartPolicy::Always);
        let again = pod(&format!("# A comment.\n{MANIFEST}")).unwrap();
        assert_eq!(a.uid(), again.uid());
        let changed = pod(&MANIFEST.replace("image: x", "image: z")).unwrap();
        assert_ne!(a.uid(), changed.uid());
        assert!(
            pod("kind: Service\napiVersion: v1").unwrap_err().to_string().contains(r#""v1" and "Service""#)
        );
        assert!(pod(&MANIFEST.replace("web", "../x")).is_err());
        let error = pod(&MANIFEST.replace("spec: {", "spec: {serviceAccountName: a, ")).unwrap_err();
        assert_eq!(error.to_string(), "static pods may not reference serviceaccounts");
    }

    #[test]
    fn manifest_parses_the_same_however_the_file_was_saved() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\n  annotations:\n    place: Orléans\nspec:\n  \
                    shareProcessNamespace: yes\n  containers:\n  - name: c\n    image: x\n  volumes:\n  - name: s\n    \
                    downwardAPI:\n      defaultMode: 0440\n";
        let read = |manifest: &[u8]| {
            let (pod, remarks) = parse(manifest, Path::new("/m/a.yaml"), reader())?;
            let place = pod.metadata().annotations().get("place").map(str::to_owned);
            Ok::<_, ManifestError>((
                place,
                pod.spec().share_process_namespace(),
                pod.spec().volumes().first().and_then(|volume| volume.downward_api().default_mode()),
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
    fn manifest_errors_name_the_line_and_field() {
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
        let error =
            parse(b"kind: Pod\n# M\xfcller\n", Path::new("/m/a.yaml"), reader()).unwrap_err().to_string();
        assert!(error.contains("line 2: byte 0xfc is not UTF-8"), "{error}");
        let (_, remarks) =
            parse(with("    imagePullpolicy: Never\n").as_bytes(), Path::new("/m/a.yaml"), reader()).unwrap();
        assert_eq!(remarks, [r#"unknown field "spec.containers[0].imagePullpolicy""#]);
    }

    #[test]
    fn a_response_is_a_pod_a_list_or_empty() {
        let read = |body: &str| {
            let pods =
                parse_response(body.as_bytes(), "http://pods.test/", reader()).map_err(|e| e.to_string())?;
            Ok::<Vec<Pod>, String>(pods.into_iter().map(|(pod, _)| pod).collect())
        };
        let list = |items: &str| format!("apiVersion: v1\nkind: PodList\nitems: {items}\n");
        let web = "{metadata: {name: web}, spec: {containers: [{name: c, image: x}]}}";
        let single = read(MANIFEST).unwrap();
        assert!(crate::pods::is_from_url(&single[0]) && !single[0].spec().has(PodSpec::TOLERATIONS));
        assert_ne!(single[0].uid(), pod(MANIFEST).unwrap().uid());
        let two = read(&list(&format!("[{web}, {}]", web.replace("web", "db")))).unwrap();
        assert_eq!((&two[0], two[1].name()), (&single[0], "db-n1"));
        for empty in [String::new(), list("[]"), list("null")] {
            assert_eq!(read(&empty), Ok(Vec::new()), "{empty}");
        }
        let with_secret = web.replace("spec: {", "spec: {imagePullSecrets: [{name: s}], ");
        for (body, want) in [
            (list(&format!("[{web}, {with_secret}]")), "items[1]: static pods may not reference secrets"),
            (list("[7]"), "items is not a list of pods"),
            ("apiVersion: v1\nkind: List\n".to_owned(), "apiVersion and kind are"),
            ("<html>".to_owned(), "couldn't get version/kind"),
        ] {
            let error = read(&body).unwrap_err();
            assert!(error.contains(want), "{error}");
        }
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

    #[test]
    fn an_invalid_pod_is_refused_unless_an_older_release_started_it() {
        let text = MANIFEST.replace("image: x", "image: x, volumeMounts: [{name: v, mountPath: /v}]");
        let error = pod(&text).unwrap_err().to_string();
        assert!(
            error.starts_with("invalid pod: [spec.containers[0].volumeMounts[0].name: Not found"),
            "{error}"
        );
        let (dir, path) = (tempfile::tempdir().unwrap(), Path::new("/m/a.yaml"));
        let old = uid("n1", path, text.as_bytes());
        fs::create_dir(dir.path().join(&old)).unwrap();
        let (pod, _) =
            parse(text.as_bytes(), path, ManifestReader { pods_dir: dir.path(), ..reader() }).unwrap();
        assert_eq!(pod.uid(), old);
    }

    #[test]
    fn a_static_pod_is_the_same_in_every_release() {
        isopod_testkit::own_process!();
        // v1.37 adds the field `mode`, and defaults pod-level requests later.
        let later = MANIFEST.replace("spec: {", "spec: {volumes: [{name: v, emptyDir: {mode: 448}}], ");
        let limited = MANIFEST.replace("spec: {", "spec: {resources: {limits: {cpu: 1, memory: 1Gi}}, ");
        for text in [MANIFEST, later.as_str(), limited.as_str()] {
            let dir = tempfile::tempdir().unwrap();
            let reader = ManifestReader { pods_dir: dir.path(), ..reader() };
            let mut pods = Release::served().map(|release| {
                Selection::of(release).apply();
                parse(text.as_bytes(), Path::new("/m/a.yaml"), reader).unwrap().0
            });
            let first = pods.next().unwrap();
            pods.for_each(|pod| assert_eq!(pod, first, "{text}"));
        }
    }

    #[test]
    fn a_pod_that_has_started_is_not_refused_by_stricter_validation() {
        let text = MANIFEST.replace("image: x", "image: x, volumeMounts: [{name: v, mountPath: /v}]");
        let (dir, path) = (tempfile::tempdir().unwrap(), Path::new("/m/a.yaml"));
        let strict = ManifestReader { pods_dir: dir.path(), ..reader() };
        let lenient = ManifestReader { validate: |_| ErrorList::default(), ..strict };
        let (first, _) = parse(text.as_bytes(), path, lenient).unwrap();
        assert!(parse(text.as_bytes(), path, strict).is_err());
        fs::create_dir(dir.path().join(first.uid())).unwrap();
        assert_eq!(parse(text.as_bytes(), path, strict).unwrap().0, first);
    }
}
