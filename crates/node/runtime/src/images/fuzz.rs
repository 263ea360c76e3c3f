//! Fuzz targets for images and registries. See fuzz/README.md.
//!
//! Those for layers, archives and registry responses are next to the code that they run.

use isopod_cri::Reference;
use isopod_fuzzing::{Input, Target};

use super::config::{ImageConfig, Manifest};
use super::{archive, registry, unpack, users};

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    ("manifests", |data| _ = is_accepted(data), seeds),
    ("tar", |data| _ = unpack::fuzz::count_entries(data), unpack::fuzz::stream_seeds),
    ("layers", |data| drop(unpack::fuzz::unpack_layers(data)), unpack::fuzz::layer_seeds),
    ("archives", |data| drop(archive::fuzz::count_layers(data)), archive::fuzz::seeds),
    ("registry", |data| _ = registry::fuzz::is_accepted(data), registry::fuzz::seeds),
];

/// Reads one of the texts of an image, which the first byte selects.
fn is_accepted(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let (kind, bytes) = (input.below(4), input.rest());
    let accepted = match kind {
        0 => manifest(bytes),
        1 => config(bytes),
        2 => reference(&String::from_utf8_lossy(bytes)),
        _ => user(&String::from_utf8_lossy(bytes)),
    };
    accepted.is_some()
}

/// Digests become parts of paths and URLs.
fn assert_plain(digest: &str) {
    let hex = digest.strip_prefix("sha256:").unwrap_or_default();
    assert!(hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()), "{digest:?}");
}

fn manifest(bytes: &[u8]) -> Option<()> {
    let manifest = Manifest::parse(bytes).ok()?;
    manifest.artifact_type();
    let chosen = manifest.for_this_machine().ok();
    assert!(chosen.and_then(|chosen| chosen.platform.as_ref()).is_none_or(|platform| platform.os == "linux"));
    manifest.config.iter().chain(&manifest.layers).chain(chosen).for_each(|blob| assert_plain(&blob.digest));
    Some(())
}

fn config(bytes: &[u8]) -> Option<()> {
    let config = ImageConfig::parse(bytes).ok()?;
    let chain_ids = config.chain_ids();
    assert_eq!(chain_ids.len(), config.diff_ids.len());
    chain_ids.iter().chain(&config.diff_ids).for_each(|digest| assert_plain(digest));
    Some(())
}

fn reference(text: &str) -> Option<()> {
    let reference = Reference::parse(text).ok()?;
    assert!(reference.repository.split('/').all(|part| !matches!(part, "" | "." | "..")));
    assert_eq!(Reference::parse(&reference.to_string()), Ok(reference));
    Some(())
}

/// Reads `USER|PASSWD|GROUP`. No file changes the meaning of a numeric ID.
fn user(text: &str) -> Option<()> {
    let (name, files) = text.split_once('|')?;
    let (passwd, group) = files.split_once('|')?;
    let user = users::resolve(passwd, group, name).ok()?;
    for (wanted, id) in name.splitn(2, ':').zip([user.uid, user.gid]) {
        assert!(wanted.parse::<i64>().ok().is_none_or(|wanted| wanted == i64::from(id)), "{name:?} is {id}");
    }
    assert!(user.groups.iter().chain([&user.uid, &user.gid]).all(|id| *id != u32::MAX));
    Some(())
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        (
            0,
            r#"{"schemaVersion":2,"config":{"mediaType":"","digest":"$","size":2},"layers":[{"digest":"$"}]}"#,
        ),
        (
            0,
            r#"{"schemaVersion":2,"manifests":[{"digest":"$","platform":{"os":"linux","architecture":"386"}}]}"#,
        ),
        (1, r#"{"os":"linux","config":{"Env":["A=b"],"Volumes":{"/v":{}}},"rootfs":{"diff_ids":["$","$"]}}"#),
        (2, "registry.example:5000/a/b__c:1.0@$"),
        (2, "busybox"),
        (3, "web:logs|root:x:0:0::/:\nweb:x:33:34::/var/www:/bin/sh\n|www:x:34:\nlogs:x:4:a,web\n"),
        (3, "1000:2000|1000:x:0:0::/:\n|2000:x:0:1000\n"),
    ];
    let digest = format!("sha256:{}", "1".repeat(64));
    seeds.map(|(kind, text)| [&[kind], text.replace('$', &digest).as_bytes()].concat()).into()
}

#[cfg(test)]
mod tests {
    use isopod_fuzzing::run_mutations;

    use super::*;

    #[test]
    fn fuzzed_manifests_do_not_panic() {
        assert!(seeds().iter().all(|seed| is_accepted(seed)));
        run_mutations(TARGETS, "manifests", 10_000);
    }

    #[test]
    fn fuzzed_tar_streams_do_not_panic() {
        assert!(unpack::fuzz::stream_seeds().iter().all(|seed| unpack::fuzz::count_entries(seed) == 2));
        run_mutations(TARGETS, "tar", 2000);
    }

    #[test]
    fn fuzzed_layers_do_not_panic() {
        unpack::fuzz::layer_seeds().iter().for_each(|seed| unpack::fuzz::unpack_layers(seed).unwrap());
        run_mutations(TARGETS, "layers", 300);
    }

    #[test]
    fn fuzzed_image_archives_do_not_panic() {
        archive::fuzz::seeds()
            .iter()
            .for_each(|seed| assert_eq!(archive::fuzz::count_layers(seed).unwrap(), 1));
        run_mutations(TARGETS, "archives", 700);
    }

    #[test]
    fn fuzzed_registry_responses_do_not_panic() {
        assert!(registry::fuzz::is_accepted(&registry::fuzz::seeds()[0]));
        run_mutations(TARGETS, "registry", 1000);
    }
}
