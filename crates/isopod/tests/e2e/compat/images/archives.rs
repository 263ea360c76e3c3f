//! Imports archives in the layouts and compressions that tools write.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use isopod_runtime::images::{ImageStore, ImportOptions};
use serde_json::{Value, json};

use super::{ARCHITECTURE, INDEX, MANIFEST, containerd, digest, take_images};
use crate::compat::k3s::programs::shell;
use crate::sandbox;

/// The name of an archive, and the script that makes it of the layout `oci` and the files beside it.
const ARCHIVES: &[(&str, &str)] = &[
    ("oci.tar", "tar -cf oci.tar -C oci blobs index.json oci-layout"),
    ("dotted.tar", "tar -cf dotted.tar -C oci ."),
    ("both.tar", "tar -cf both.tar manifest.json -C oci blobs index.json oci-layout"),
    ("both.tar.gz", "gzip -k both.tar"),
    ("padded.tar.gz", "(cat both.tar.gz; head -c 999 /dev/zero) > padded.tar.gz"),
    ("members.tar.gz", "(head -c 700 both.tar | gzip; tail -c +701 both.tar | gzip) > members.tar.gz"),
    ("docker.tar", "tar -cf docker.tar manifest.json -C oci blobs"),
    ("docker-pax.tar", "tar --format=pax -cf docker-pax.tar manifest.json -C oci blobs"),
    (
        "skopeo.tar",
        "skopeo --insecure-policy copy -q docker-archive:docker.tar oci-archive:skopeo.tar:test.local/s:1",
    ),
];

/// Writes a blob of the layout, and returns its descriptor.
fn blob(scratch: &Path, media_type: &str, bytes: &[u8]) -> Result<Value> {
    fs::write(scratch.join("oci").join(path(&digest(bytes))), bytes)?;
    Ok(json!({"mediaType": media_type, "digest": digest(bytes), "size": bytes.len()}))
}

fn path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

fn with(descriptor: &Value, field: &str, value: Value) -> Value {
    let mut descriptor = descriptor.clone();
    descriptor[field] = value;
    descriptor
}

/// An image under several names, also in an index whose other platform is left out, and with an attestation.
fn write_layout(scratch: &Path) -> Result<()> {
    shell(scratch, "mkdir -p oci/blobs/sha256; echo content > file; tar -cf layer.tar file")?;
    let layer =
        blob(scratch, "application/vnd.oci.image.layer.v1.tar", &fs::read(scratch.join("layer.tar"))?)?;
    let document = |media_type: &str, value: Value| blob(scratch, media_type, value.to_string().as_bytes());
    let config_type = "application/vnd.oci.image.config.v1+json";
    let rootfs = json!({"type": "layers", "diff_ids": [layer["digest"]]});
    let config =
        document(config_type, json!({"OS": "linux", "Architecture": ARCHITECTURE, "RootFS": rootfs}))?;
    let manifest = document(MANIFEST, json!({"schemaVersion": 2, "config": config, "layers": [layer]}))?;
    let unknown = json!({"os": "unknown", "architecture": "unknown"});
    let attestation =
        json!({"schemaVersion": 2, "config": document(config_type, unknown.clone())?, "layers": []});
    let attestation = with(&document(MANIFEST, attestation)?, "platform", unknown);
    let absent = with(&manifest, "digest", digest(b"absent").into());
    let platforms = [
        with(&absent, "platform", json!({"os": "linux", "architecture": "s390x"})),
        with(&manifest, "platform", json!({"os": "linux", "architecture": ARCHITECTURE})),
        attestation.clone(),
    ];
    let nested = document(INDEX, json!({"schemaVersion": 2, "manifests": platforms}))?;
    let named = |descriptor: &Value, name: &str| {
        let annotations = json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": "1"});
        with(descriptor, "annotations", annotations)
    };
    let entries = [
        named(&manifest, "test.local/a:1"),
        named(&manifest, "docker.io/library/b:2"),
        named(&nested, "test.local/nested:1"),
        named(&manifest, &format!("test.local/pinned@{}", digest(b"an index"))),
        attestation,
    ];
    fs::write(scratch.join("oci/index.json"), json!({"schemaVersion": 2, "manifests": entries}).to_string())?;
    fs::write(scratch.join("oci/oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#)?;
    let file = |descriptor: &Value| path(descriptor["digest"].as_str().unwrap_or_default());
    let list =
        json!([{"config": file(&config), "repoTags": ["test.local/a:1", "b:2"], "layers": [file(&layer)]}]);
    Ok(fs::write(scratch.join("manifest.json"), list.to_string())?)
}

#[test]
fn archives_give_the_same_names_and_digests_as_in_containerd() -> Result<()> {
    sandbox!();
    let directory = tempfile::tempdir()?;
    let scratch = directory.path();
    let containerd = containerd(scratch)?;
    write_layout(scratch)?;
    for (_, script) in ARCHIVES {
        shell(scratch, script)?;
    }
    containerd.import(&scratch.join("oci.tar"))?;
    let export = scratch.join("export.tar");
    // Without `--local`, ctr 2.1 sometimes exits before it has written the whole archive.
    containerd.ctr(&[
        "images",
        "export",
        "--local",
        &export.to_string_lossy(),
        "test.local/a:1",
        "test.local/nested:1",
    ])?;
    take_images(&containerd)?;

    for name in ARCHIVES.iter().map(|(name, _)| *name).chain(["export.tar"]) {
        containerd.import(&scratch.join(name))?;
        let theirs = take_images(&containerd)?;
        let store = ImageStore::open(&scratch.join(format!("{name}.store")))?;
        let mut ours: BTreeSet<_> =
            store.import(&scratch.join(name), &ImportOptions::default())?.into_iter().collect();
        // containerd makes up names for images that have none.
        for (image, digest) in theirs.iter().filter(|(image, _)| !image.starts_with("import-")) {
            ensure!(store.find(image)?.is_some(), "{name}: {image} is missing");
            // It also makes up a manifest for an archive that has none.
            let has_digest = !name.starts_with("docker") && !image.contains('@');
            ensure!(
                !has_digest || store.find(&format!("{image}@{digest}"))?.is_some(),
                "{name}: {image}@{digest}"
            );
            ours.remove(image);
        }
        ours.retain(|image| !image.starts_with("sha256:"));
        ensure!(!theirs.is_empty() && ours.is_empty(), "{name}: only isopod has {ours:?}");
    }
    Ok(())
}
