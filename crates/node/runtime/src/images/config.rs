//! Image configurations and manifests, as far as a runtime needs them (OCI image-spec and Docker schema 2).

use isopod_rules::messages::runtime::{NO_PLATFORM, OTHER_ARCHITECTURE};
use std::collections::BTreeMap;

use serde::Deserialize;

use super::go_json;
use isopod_shim::error::Error;

/// The runtime settings in an image configuration.
#[derive(Debug, Clone, Default)]
pub struct ImageConfig {
    /// `user`, perhaps with `:group`.
    pub user: String,
    /// Environment as `NAME=value`.
    pub env: Vec<String>,
    /// The program, before `cmd`.
    pub entrypoint: Vec<String>,
    /// The arguments, or the program if there is no entrypoint.
    pub cmd: Vec<String>,
    /// Directory to start in.
    pub working_dir: String,
    /// The signal that stops the container.
    pub stop_signal: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// The paths that the image declares as volumes.
    pub volumes: Vec<String>,
    /// Digests of the uncompressed layers, the lowest first.
    pub diff_ids: Vec<String>,
    /// The architecture that the image states; may be empty.
    pub architecture: String,
}

#[derive(Deserialize)]
struct Document {
    #[serde(default)]
    config: Option<ExecutionConfig>,
    #[serde(default)]
    rootfs: Option<RootFs>,
    #[serde(default)]
    os: String,
    #[serde(default)]
    architecture: Option<String>,
}

#[derive(Deserialize)]
struct RootFs {
    #[serde(default)]
    diff_ids: Vec<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ExecutionConfig {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    volumes: Option<BTreeMap<String, serde_json::Value>>,
}

impl ImageConfig {
    /// Parses a configuration document.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let document: Document = go_json::from_slice(bytes)
            .map_err(|e| Error::Invalid(format!("invalid image configuration: {e}")))?;
        if !document.os.is_empty() && !document.os.eq_ignore_ascii_case("linux") {
            return Err(Error::Invalid(format!("the image is for {}, not linux", document.os)));
        }
        let run = document.config.unwrap_or_default();
        let diff_ids = document.rootfs.map(|rootfs| rootfs.diff_ids).unwrap_or_default();
        for diff_id in &diff_ids {
            check_digest(diff_id).map_err(|e| Error::Invalid(format!("invalid image configuration: {e}")))?;
        }
        Ok(Self {
            user: run.user.unwrap_or_default(),
            env: run.env.unwrap_or_default(),
            entrypoint: run.entrypoint.unwrap_or_default(),
            cmd: run.cmd.unwrap_or_default(),
            working_dir: run.working_dir.unwrap_or_default(),
            stop_signal: run.stop_signal.unwrap_or_default(),
            labels: run.labels.unwrap_or_default(),
            volumes: run.volumes.unwrap_or_default().into_keys().collect(),
            diff_ids,
            architecture: document.architecture.unwrap_or_default(),
        })
    }

    /// Explains an `exec format error`, if the image is not for `machine`, a value of [`std::env::consts::ARCH`].
    ///
    /// Such an image is not refused earlier: it may run by binfmt emulation, which a node in a container cannot see, or
    /// state the wrong architecture.
    pub(crate) fn architecture_mismatch(&self, machine: &str) -> Option<String> {
        let usual_name = |architecture: &str| {
            let platform =
                Platform { os: String::new(), architecture: architecture.to_owned(), variant: String::new() };
            platform.on_linux().map(|(name, _)| name).filter(|name| !name.is_empty())
        };
        let (image, node) = (usual_name(&self.architecture)?, usual_name(machine)?);
        (image != node).then(|| {
            format!("{} (build it with --platform linux/{node})", OTHER_ARCHITECTURE.fill([&image, &node]))
        })
    }

    /// The chain IDs of the layers, lowest first. A chain ID identifies a layer together with all layers below it.
    pub fn chain_ids(&self) -> Vec<String> {
        let mut chain_ids: Vec<String> = Vec::with_capacity(self.diff_ids.len());
        for diff_id in &self.diff_ids {
            chain_ids.push(chain_id(chain_ids.last(), diff_id));
        }
        chain_ids
    }
}

/// The chain ID of a layer on top of the one with the chain ID `below`.
pub(super) fn chain_id(below: Option<&String>, diff_id: &str) -> String {
    use sha2::{Digest, Sha256};
    below.map_or_else(
        || diff_id.to_owned(),
        |below| format!("sha256:{:x}", Sha256::digest(format!("{below} {diff_id}"))),
    )
}

const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";

/// An OCI content descriptor.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    #[serde(default)]
    pub(crate) media_type: String,
    pub(crate) digest: String,
    #[serde(default)]
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) platform: Option<Platform>,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// The platform of a manifest in an index.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Platform {
    #[serde(default)]
    pub(crate) os: String,
    #[serde(default)]
    pub(crate) architecture: String,
    #[serde(default)]
    pub(crate) variant: String,
}

impl Platform {
    /// The architecture and variant by their usual names, as containerd normalizes them; `None` unless it is Linux.
    pub(crate) fn on_linux(&self) -> Option<(String, String)> {
        let (architecture, variant) = (self.architecture.to_lowercase(), self.variant.to_lowercase());
        let is_number = variant.starts_with(|c: char| c.is_ascii_digit());
        let variant = if is_number { format!("v{variant}") } else { variant };
        let (architecture, variant) = match architecture.as_str() {
            "x86_64" | "x86-64" => ("amd64", variant.as_str()),
            "aarch64" => ("arm64", variant.as_str()),
            "i386" => ("386", ""),
            "armhf" => ("arm", "v7"),
            "armel" => ("arm", "v6"),
            other => (other, variant.as_str()),
        };
        let is_linux = self.os.is_empty() || self.os.eq_ignore_ascii_case("linux");
        is_linux.then(|| (architecture.to_owned(), variant.to_owned()))
    }
}

/// A manifest or an index: one document type has `config` and `layers`, the other `manifests`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Manifest {
    #[serde(default)]
    pub(crate) schema_version: u32,
    #[serde(default)]
    artifact_type: Option<String>,
    #[serde(default)]
    pub(crate) config: Option<Descriptor>,
    #[serde(default)]
    pub(crate) layers: Vec<Descriptor>,
    #[serde(default)]
    pub(crate) manifests: Vec<Descriptor>,
}

impl Manifest {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let manifest: Self =
            go_json::from_slice(bytes).map_err(|e| Error::Invalid(format!("invalid image manifest: {e}")))?;
        // Some tools omit the version, which containerd does not look at.
        if !matches!(manifest.schema_version, 0 | 2) {
            return Err(Error::Invalid(format!(
                "image manifest has schema version {}; only 2 is supported",
                manifest.schema_version
            )));
        }
        // A scanner or a signature check could take it for one image, and the runtime for another.
        if !manifest.manifests.is_empty() && (manifest.config.is_some() || !manifest.layers.is_empty()) {
            return Err(Error::invalid("invalid image manifest: it is both a manifest and an index"));
        }
        let blobs = manifest.config.iter().chain(&manifest.layers).chain(&manifest.manifests);
        for descriptor in blobs {
            check_digest(&descriptor.digest)
                .map_err(|e| Error::Invalid(format!("invalid image manifest: {e}")))?;
        }
        Ok(manifest)
    }

    /// The artifact type, if the manifest is not a container image.
    pub(crate) fn artifact_type(&self) -> Option<&str> {
        let config = self.config.as_ref().map(|config| config.media_type.as_str()).unwrap_or_default();
        match config {
            // Old tools set no media type, or a generic one.
            "" | "application/octet-stream" | OCI_CONFIG | DOCKER_CONFIG => None,
            "application/vnd.oci.empty.v1+json" => self.artifact_type.as_deref().or(Some(config)),
            other => Some(other),
        }
    }

    /// The manifest in an index that matches the host's platform.
    pub(crate) fn for_this_machine(&self) -> Result<&Descriptor, Error> {
        self.for_machine(std::env::consts::ARCH)
    }

    fn for_machine(&self, machine: &str) -> Result<&Descriptor, Error> {
        // The native platform first, then compatible ones, as in containerd.
        let platforms: &[(&str, &str)] = match machine {
            "x86_64" => &[("amd64", ""), ("amd64", "v1"), ("386", "")],
            "aarch64" => &[
                ("arm64", ""),
                ("arm64", "v8"),
                ("arm64", "v8.0"),
                ("arm", "v8"),
                ("arm", "v7"),
                // Without a variant, it is v7.
                ("arm", ""),
                ("arm", "v6"),
                ("arm", "v5"),
            ],
            "arm" => &[("arm", "v7"), ("arm", "v6"), ("arm", "")],
            other => &[(other, "")],
        };
        let suits = |d: &&Descriptor, (architecture, variant): (&str, &str)| {
            d.platform
                .as_ref()
                .and_then(Platform::on_linux)
                .is_some_and(|p| p.0 == architecture && p.1 == variant)
        };
        platforms
            .iter()
            .find_map(|platform| self.manifests.iter().find(|d| suits(d, *platform)))
            .or_else(|| self.manifests.iter().find(|d| d.platform.is_none()))
            .ok_or_else(|| Error::NotFound(format!("{NO_PLATFORM} (use an image that is built for this node): no image for linux/{} in the index", platforms[0].0)))
    }
}

/// A digest that [`check_digest`] rejects.
#[derive(Debug, thiserror::Error)]
#[error("{digest:?} is not sha256: and 64 hexadecimal digits")]
pub(crate) struct InvalidDigest {
    digest: String,
}

/// Checks `sha256:<64 hex digits>`, the only algorithm that registries use.
pub(crate) fn check_digest(digest: &str) -> Result<(), InvalidDigest> {
    match digest.split_once(':') {
        Some(("sha256", hex))
            if hex.len() == 64 && hex.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) =>
        {
            Ok(())
        }
        _ => Err(InvalidDigest { digest: digest.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(digit: char) -> String {
        format!("sha256:{}", digit.to_string().repeat(64))
    }

    #[test]
    fn image_of_another_architecture_is_named() {
        let mismatch = |architecture: &str| {
            let document = format!(r#"{{"architecture": {architecture}}}"#);
            ImageConfig::parse(document.as_bytes()).unwrap().architecture_mismatch("x86_64")
        };
        assert!(
            mismatch(r#""aarch64""#).unwrap().contains("is for linux/arm64, but the node is linux/amd64")
        );
        assert_eq!([r#""amd64""#, r#""""#, "null"].map(mismatch), [None, None, None]);
    }

    #[test]
    fn a_document_that_is_both_a_manifest_and_an_index_is_refused() {
        let blob = serde_json::json!({"digest": digest('0')});
        for (field, value) in [("config", blob.clone()), ("layers", serde_json::json!([blob]))] {
            let mut document = serde_json::json!({"schemaVersion": 2, "manifests": [blob]});
            assert!(Manifest::parse(document.to_string().as_bytes()).is_ok());
            document[field] = value;
            let error = Manifest::parse(document.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.ends_with("both a manifest and an index"), "{error}");
        }
    }

    #[test]
    fn index_selects_the_linux_image_for_the_architecture() {
        let entry = |digit, os: &str, architecture: &str, variant: &str| {
            let platform = serde_json::json!({"os": os, "architecture": architecture, "variant": variant});
            serde_json::json!({"digest": digest(digit), "platform": platform})
        };
        let index = serde_json::json!({"schemaVersion": 2, "manifests": [
            entry('0', "unknown", "unknown", ""),
            entry('1', "windows", "amd64", ""),
            entry('2', "linux", "386", ""),
            entry('3', "linux", "arm", "v6"),
            entry('4', "linux", "arm", "v7"),
            entry('5', "linux", "arm64", "v8"),
        ]});
        let index = Manifest::parse(index.to_string().as_bytes()).unwrap();
        let chosen =
            |machine| index.for_machine(machine).map(|found| found.digest.clone()).map_err(|e| e.to_string());
        assert_eq!(chosen("x86_64"), Ok(digest('2')));
        assert_eq!(chosen("aarch64"), Ok(digest('5')));
        assert_eq!(chosen("arm"), Ok(digest('4')));
        let error = chosen("s390x").unwrap_err();
        assert!(error.starts_with("no match for platform"), "{error}");
        assert!(error.ends_with("no image for linux/s390x in the index"), "{error}");
    }

    #[test]
    fn arm64_takes_the_newest_variant_that_every_cpu_runs() {
        let chosen = |platforms: &str| {
            let entry = |platform: &str| {
                let (architecture, variant) = platform.split_once('/').unwrap_or((platform, ""));
                let platform =
                    serde_json::json!({"os": "linux", "architecture": architecture, "variant": variant});
                serde_json::json!({"digest": digest('0'), "platform": platform})
            };
            let entries: Vec<_> = platforms.split(' ').map(entry).collect();
            let index = serde_json::json!({"schemaVersion": 2, "manifests": entries});
            let index = Manifest::parse(index.to_string().as_bytes()).unwrap();
            let found = index.for_machine("aarch64").ok()?.platform.as_ref()?;
            Some(format!("{}/{}", found.architecture, found.variant))
        };
        assert_eq!(chosen("arm/v7 arm64/v9 arm64/v8.0").as_deref(), Some("arm64/v8.0"));
        assert_eq!(chosen("amd64 arm/v6 arm").as_deref(), Some("arm/"));
        assert_eq!(chosen("amd64 arm/v5").as_deref(), Some("arm/v5"));
        assert_eq!(chosen("arm/v7 AARCH64/8").as_deref(), Some("AARCH64/8"));
        assert_eq!(chosen("amd64 arm64/v9"), None);
    }

    #[test]
    fn null_lists_parse_as_empty() {
        let config = serde_json::json!({"digest": digest('0'), "annotations": null});
        let manifest =
            serde_json::json!({"schemaVersion": 2, "config": config, "layers": null, "manifests": null});
        assert!(Manifest::parse(manifest.to_string().as_bytes()).unwrap().layers.is_empty());
        assert!(ImageConfig::parse(br#"{"rootfs": {"diff_ids": null}}"#).unwrap().diff_ids.is_empty());
    }

    #[test]
    fn artifact_type_is_reported_only_for_non_image_manifests() {
        let kind = |config: &str, artifact: &str| {
            let config = serde_json::json!({"digest": digest('0'), "mediaType": config});
            let manifest =
                serde_json::json!({"schemaVersion": 2, "artifactType": artifact, "config": config});
            Manifest::parse(manifest.to_string().as_bytes()).unwrap().artifact_type().map(str::to_owned)
        };
        for image in ["", OCI_CONFIG, DOCKER_CONFIG, "application/octet-stream"] {
            assert_eq!(kind(image, ""), None);
        }
        let helm = "application/vnd.cncf.helm.config.v1+json";
        assert_eq!(kind(helm, "").as_deref(), Some(helm));
        assert_eq!(kind("application/vnd.oci.empty.v1+json", "text/x").as_deref(), Some("text/x"));
    }
}
