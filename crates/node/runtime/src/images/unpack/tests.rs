//! Tests with valid, unusual and malicious layers.

use super::fuzz::unpack_within;
use super::*;
use crate::attributes;
use crate::images::LowerLayers;
use crate::layer_format::FORMATS;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use tar::EntryType;

const OPAQUE: &str = "trusted.overlay.opaque";

struct Layer(tar::Builder<Vec<u8>>);

impl Layer {
    fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn add(mut self, kind: EntryType, name: &str, mode: u32, link: &str, data: &[u8]) -> Self {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        // Names that `set_path` would refuse are the point of these tests.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_mode(mode);
        header.set_uid(7);
        header.set_gid(8);
        header.set_mtime(1000);
        header.set_size(data.len() as u64);
        header.set_cksum();
        self.0.append(&header, data).unwrap();
        self
    }

    fn unpack(self) -> (tempfile::TempDir, Result<Usage, Error>) {
        self.unpack_on(&[])
    }

    fn unpack_on(self, lower: &[&tempfile::TempDir]) -> (tempfile::TempDir, Result<Usage, Error>) {
        self.unpack_as(LayerFormat::Overlay, lower)
    }

    fn unpack_as(
        self,
        format: LayerFormat,
        lower: &[&tempfile::TempDir],
    ) -> (tempfile::TempDir, Result<Usage, Error>) {
        // Not on a tmpfs, which may have no attributes.
        let outer = tempfile::tempdir_in("/var/tmp").unwrap();
        let dir = outer.path().join("layer");
        std::fs::create_dir(&dir).unwrap();
        let lower = merged(format, lower);
        let outcome = unpack_within(self.0.into_inner().unwrap().as_slice(), &dir, lower, LAYER_BYTES_MAX);
        (outer, outcome)
    }
}

fn merged(format: LayerFormat, layers: &[&tempfile::TempDir]) -> LowerLayers {
    LowerLayers::new(layers.iter().map(|layer| layer.path().join("layer")).collect(), format)
}

/// All paths of the merged layers, depth first.
fn paths(layers: &LowerLayers) -> Vec<String> {
    let mut all = Vec::new();
    for (name, entry) in layers.entries().unwrap() {
        all.push(name.display().to_string());
        all.extend(paths(&entry.content).iter().map(|below| format!("{}/{below}", name.display())));
    }
    all
}

#[test]
fn every_format_has_the_same_merged_view() {
    let files = |names: &str| {
        names.split(' ').fold(Layer::new(), |layer, name| layer.add(EntryType::Regular, name, 0o644, "", b""))
    };
    for format in FORMATS {
        let mut layers = Vec::new();
        for names in [
            "a/old b/old c/old d/old e gone",
            "a/.wh..wh..opq a/.wh..wh..opq a/new .wh.b b/new c/new .wh.c .wh.d .wh.e e .wh.gone",
            // The parent directories take their metadata from opaque ones, but are not opaque.
            "a/top b/top d/top",
        ] {
            let (dir, outcome) = files(names).unpack_as(format, &layers.iter().collect::<Vec<_>>());
            outcome.unwrap();
            layers.insert(0, dir);
        }
        let found = paths(&merged(format, &layers.iter().collect::<Vec<_>>())).join(" ");
        assert_eq!(found, "a a/new a/top b b/new b/top c c/new d d/top e", "{format:?}");
    }
}

#[test]
fn an_image_cannot_set_the_attributes_that_overlayfs_reads() {
    for (format, space) in [(LayerFormat::Overlay, "trusted"), (LayerFormat::UserOverlay, "user")] {
        let [opaque, redirect] = ["opaque", "redirect"].map(|name| format!("{space}.overlay.{name}"));
        let keys =
            [opaque.as_str(), redirect.as_str(), "user.note"].map(|name| format!("SCHILY.xattr.{name}"));
        let records = keys.each_ref().map(|key| (key.as_str(), &b"y"[..]));
        let (dir, outcome) = Layer::new()
            .pax(&records)
            .add(EntryType::Directory, "d", 0o755, "", b"")
            .pax(&records)
            .add(EntryType::Regular, "f", 0o644, "", b"")
            .unpack_as(format, &[]);
        outcome.unwrap();
        for path in ["layer/d", "layer/f"] {
            let has = |name: &str| attributes::get(&dir.path().join(path), name).unwrap().is_some();
            assert_eq!([has(&opaque), has(&redirect), has("user.note")], [false, false, true], "{format:?}");
        }
    }
}

#[test]
fn implied_directories_inherit_metadata_from_lower_layers() {
    let (lower, outcome) = Layer::new()
        .add(EntryType::Directory, "srv", 0o1777, "", b"")
        .add(EntryType::Directory, "srv/app", 0o2750, "", b"")
        .add(EntryType::Regular, "srv/app/tool", 0o4755, "", b"hello")
        .add(EntryType::Directory, "old", 0o700, "", b"")
        .add(EntryType::Directory, "usr/bin", 0o711, "", b"")
        .unpack();
    outcome.unwrap();
    let (upper, outcome) = Layer::new()
        .add(EntryType::Regular, "srv/app/new", 0o644, "", b"")
        .add(EntryType::Link, "srv/app/same", 0o644, "srv/app/tool", b"")
        .add(EntryType::Regular, ".wh.old", 0o644, "", b"")
        .add(EntryType::Regular, "old/file", 0o644, "", b"")
        .add(EntryType::Symlink, "bin", 0o777, "/usr/bin", b"")
        .add(EntryType::Regular, "bin/x", 0o755, "", b"")
        .add(EntryType::Regular, "none/file", 0o644, "", b"")
        .unpack_on(&[&lower]);
    outcome.unwrap();
    let look = |path: &str| {
        let found = std::fs::metadata(upper.path().join("layer").join(path)).unwrap();
        (found.mode() & 0o7777, found.uid(), found.gid(), found.mtime())
    };
    assert_eq!(look("srv"), (0o1777, 7, 8, 1000));
    assert_eq!(look("srv/app"), (0o2750, 7, 8, 1000));
    assert_eq!(look("srv/app/tool"), (0o4755, 7, 8, 1000));
    assert_eq!(look("usr/bin").0, 0o711);
    // A directory that was whited out and recreated is opaque.
    assert_eq!((look("old").0, look("old").1), (0o755, 0));
    assert_eq!((look("none").0, look("none").1), (0o755, 0));
    let opaque = |path: &str| attributes::get(&upper.path().join("layer").join(path), OPAQUE).unwrap();
    assert_eq!((opaque("old"), opaque("srv")), (Some(b"y".to_vec()), None));
}

#[test]
fn later_entries_override_what_an_implied_directory_inherits() {
    let dirs = |layer: Layer, names: &str, mode| {
        names.split(' ').fold(layer, |layer, name| layer.add(EntryType::Directory, name, mode, "", b""))
    };
    let (lower, outcome) = dirs(Layer::new(), "listed replaced shared", 0o2770).unpack();
    outcome.unwrap();
    let file = |layer: Layer, name| layer.add(EntryType::Regular, name, 0o644, "", b"");
    let upper = dirs(file(Layer::new(), "listed/file"), "listed other", 0o711);
    let upper = file(upper, "replaced/file").add(EntryType::Symlink, "replaced", 0o777, "other", b"");
    let (upper, outcome) = file(upper, "shared/new/file").unpack_on(&[&lower]);
    outcome.unwrap();
    let look = |path| {
        upper.path().join("layer").join(path).metadata().map(|m| (m.mode() & 0o7777, m.gid())).unwrap()
    };
    assert_eq!(["listed", "other", "shared/new"].map(look), [(0o711, 8), (0o711, 8), (0o755, 8)]);
}

#[test]
fn a_directory_that_is_listed_after_its_content_has_the_time_of_its_entry() {
    let (lower, outcome) = Layer::new().add(EntryType::Directory, "d", 0o755, "", b"").unpack();
    outcome.unwrap();
    let (upper, outcome) = Layer::new()
        .add(EntryType::Regular, "d/file", 0o644, "", b"")
        .pax(&[("mtime", b"2000")])
        .add(EntryType::Directory, "d", 0o755, "", b"")
        .unpack_on(&[&lower]);
    outcome.unwrap();
    assert_eq!(upper.path().join("layer/d").metadata().unwrap().mtime(), 2000);
}

#[test]
fn many_small_files_get_their_content_and_metadata_whatever_the_umask() {
    let mode = |number: u32| [0o644, 0o777, 0o4755, 0o2711, 0][number as usize % 5];
    let files = (0..500).fold(Layer::new(), |layer, number| {
        // Each name is used twice.
        layer.add(EntryType::Regular, &(number / 2).to_string(), mode(number), "", &number.to_be_bytes())
    });
    let (dir, outcome) = files.unpack();
    outcome.unwrap();
    for number in (1..500).step_by(2) {
        let path = dir.path().join(format!("layer/{}", number / 2));
        let found = path.metadata().unwrap();
        assert_eq!(
            (found.mode() & 0o7777, found.uid(), found.gid(), found.mtime()),
            (mode(number), 7, 8, 1000)
        );
        assert_eq!(std::fs::read(path).unwrap(), number.to_be_bytes());
    }
}

#[test]
fn whited_out_and_recreated_directory_is_opaque() {
    let entries = [(EntryType::Regular, ".wh.d"), (EntryType::Directory, "d")];
    for order in [[0, 1], [1, 0]] {
        let mut layer = Layer::new();
        for (kind, name) in order.map(|i| entries[i]) {
            layer = layer.add(kind, name, 0o755, "", b"");
        }
        let (dir, outcome) = layer.unpack();
        outcome.unwrap();
        let d = dir.path().join("layer/d");
        assert!(d.is_dir());
        assert_eq!(attributes::get(&d, OPAQUE).unwrap(), Some(b"y".to_vec()), "{order:?}");
    }
}

#[test]
fn directory_entry_replaces_a_symlink() {
    let (dir, outcome) = Layer::new()
        .add(EntryType::Directory, "usr/bin", 0o755, "", b"")
        .add(EntryType::Symlink, "bin", 0o777, "/usr/bin", b"")
        .add(EntryType::Regular, "bin/x", 0o755, "", b"")
        .add(EntryType::Directory, "bin", 0o700, "", b"")
        .unpack();
    outcome.unwrap();
    let mode =
        |path: &str| std::fs::symlink_metadata(dir.path().join("layer").join(path)).unwrap().mode() & 0o7777;
    assert_eq!((mode("bin"), mode("usr/bin")), (0o700, 0o755));
}

#[test]
fn replaced_directories_are_not_reused_or_recreated() {
    let (dir, outcome) = Layer::new()
        .add(EntryType::Directory, "a/b", 0o755, "", b"")
        .add(EntryType::Symlink, "a", 0o777, "/elsewhere", b"")
        .add(EntryType::Directory, "usr/bin", 0o755, "", b"")
        .add(EntryType::Symlink, "bin", 0o777, "/usr/bin", b"")
        .add(EntryType::Regular, "bin/x", 0o755, "", b"")
        .add(EntryType::Symlink, "usr/bin", 0o777, "/opt", b"")
        .add(EntryType::Regular, "bin/y", 0o755, "", b"")
        .unpack();
    outcome.unwrap();
    let layer = dir.path().join("layer");
    // Restoring the mtime of a removed directory does not recreate it.
    assert!(!layer.join("elsewhere").exists());
    assert!(layer.join("opt/y").is_file() && !layer.join("opt/x").exists());
}

#[test]
fn symlink_loop_is_refused() {
    let (_dir, outcome) = Layer::new()
        .add(EntryType::Symlink, "a", 0o777, "b", b"")
        .add(EntryType::Symlink, "b", 0o777, "none/../a", b"")
        .add(EntryType::Regular, "a/x", 0o644, "", b"")
        .unpack();
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("symbolic links"), "{error}");
}

#[test]
fn unpack_preserves_files_links_modes_and_owners() {
    let (dir, outcome) = Layer::new()
        .add(EntryType::Directory, "./usr/", 0o755, "", b"")
        .add(EntryType::Regular, "usr/bin/tool", 0o4755, "", b"hello")
        .add(EntryType::Link, "usr/bin/same", 0o755, "usr/bin/tool", b"")
        .add(EntryType::Symlink, "bin", 0o777, "/usr/bin", b"")
        .add(EntryType::Regular, "bin/other", 0o644, "", b"x")
        .unpack();
    assert_eq!(outcome.unwrap(), Usage { bytes: 6, inodes: 5 });
    let layer = dir.path().join("layer");
    let tool = std::fs::metadata(layer.join("usr/bin/tool")).unwrap();
    assert_eq!(
        (tool.mode() & 0o7777, tool.uid(), tool.gid(), tool.nlink(), tool.mtime()),
        (0o4755, 7, 8, 2, 1000)
    );
    // Through the link, as if the layer were the root.
    assert_eq!(std::fs::read(layer.join("usr/bin/other")).unwrap(), b"x");
}

#[test]
fn oci_whiteouts_become_overlayfs_whiteouts() {
    let (lower, outcome) = Layer::new().add(EntryType::Regular, "etc/gone", 0o644, "", b"").unpack();
    outcome.unwrap();
    let (dir, outcome) = Layer::new()
        .add(EntryType::Regular, "etc/.wh.gone", 0o644, "", b"")
        .add(EntryType::Regular, "var/.wh..wh..opq", 0o644, "", b"")
        .unpack_on(&[&lower]);
    outcome.unwrap();
    let gone = std::fs::symlink_metadata(dir.path().join("layer/etc/gone")).unwrap();
    assert!(gone.file_type().is_char_device() && gone.rdev() == 0);
}

#[test]
fn whiteouts_stay_only_in_directories_that_overlayfs_merges() {
    let files = |names: &str| {
        let layer = Layer::new().add(EntryType::Directory, "new", 0o755, "", b"");
        names.split(' ').fold(layer, |layer, name| layer.add(EntryType::Regular, name, 0o644, "", b""))
    };
    let whiteouts = |layer: &tempfile::TempDir| {
        let (root, mut found) = (layer.path().join("layer"), Vec::new());
        isopod_dir_tree::for_each_file(&root, &mut |entry, metadata| {
            if metadata.file_type().is_char_device() {
                found.push(entry.path().strip_prefix(&root).unwrap().display().to_string());
            }
            Ok(())
        })
        .unwrap();
        found.sort();
        found.join(" ")
    };
    for format in [LayerFormat::Overlay, LayerFormat::UserOverlay] {
        let (lower, outcome) =
            files("x a/b/x opaque/d/x again/x file .wh.y new/.wh.y").unpack_as(format, &[]);
        outcome.unwrap();
        assert_eq!(whiteouts(&lower), "");
        assert_eq!(lower.path().join("layer/new").metadata().unwrap().mtime(), 1000);
        for (names, kept) in [
            (".wh.x a/b/.wh.x a/none/.wh.x none/d/.wh.x file/.wh.x", "a/b/x x"),
            ("opaque/.wh.x opaque/d/.wh.x opaque/.wh..wh..opq again/.wh.x .wh.again a/.wh.b", "a/b"),
            (".wh.x a/b/.wh.x .wh..wh..opq", ""),
        ] {
            let (upper, outcome) = files(names).unpack_as(format, &[&lower]);
            outcome.unwrap();
            assert_eq!(whiteouts(&upper), kept, "{format:?} {names}");
        }
    }
}

#[test]
fn layer_entries_cannot_escape_the_root() {
    for layer in [
        Layer::new().add(EntryType::Regular, "../escape", 0o644, "", b"x"),
        Layer::new().add(EntryType::Regular, "a/../../escape", 0o644, "", b"x"),
        Layer::new().add(EntryType::Symlink, "up", 0o777, "../..", b"").add(
            EntryType::Regular,
            "up/escape",
            0o644,
            "",
            b"x",
        ),
        Layer::new().add(EntryType::Symlink, "abs", 0o777, "/", b"").add(
            EntryType::Regular,
            "abs/escape",
            0o644,
            "",
            b"x",
        ),
        Layer::new().add(EntryType::Link, "passwd", 0o644, "../../../../../../etc/passwd", b""),
        Layer::new().add(EntryType::Symlink, "f", 0o777, "../escape", b"").add(
            EntryType::Regular,
            "f",
            0o644,
            "",
            b"x",
        ),
    ] {
        let (dir, _) = layer.unpack();
        assert!(!dir.path().join("escape").exists());
        let outside: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(outside, ["layer"]);
        assert!(!std::fs::symlink_metadata(dir.path().join("layer/passwd")).is_ok_and(|m| m.is_file()));
    }
}

#[test]
fn layer_over_the_size_limit_is_refused() {
    let layer = || {
        Layer::new()
            .add(EntryType::Regular, "a", 0o644, "", &[0; 60])
            .add(EntryType::Regular, "b", 0o644, "", &[0; 41])
            .0
            .into_inner()
            .unwrap()
    };
    let dir = || tempfile::tempdir().unwrap();
    assert_eq!(
        unpack_within(layer().as_slice(), dir().path(), LowerLayers::default(), 101).unwrap().bytes,
        101
    );
    let error = unpack_within(layer().as_slice(), dir().path(), LowerLayers::default(), 100).unwrap_err();
    assert!(matches!(&error, Error::TooLarge(m) if m == "layer has more than 100 bytes"), "{error}");
    // The limit on headers does not apply to content.
    let large = Layer::new().add(EntryType::Regular, "a", 0o644, "", &vec![0; 3 << 20]);
    assert_eq!(large.unpack().1.unwrap().bytes, 3 << 20);
}

#[test]
fn oversized_long_name_header_is_refused() {
    // A name that is too long to be read into memory.
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(8 << 30);
    header.set_cksum();
    let stream = header.as_bytes().chain(std::io::repeat(b'a').take(8 << 30));
    let dir = tempfile::tempdir().unwrap();
    let error =
        unpack_within(stream, dir.path(), LowerLayers::default(), LAYER_BYTES_MAX).unwrap_err().to_string();
    assert!(error.contains("the headers of an entry have more than 1048576 bytes"), "{error}");
}

#[test]
fn out_of_range_uid_is_refused() {
    let mut header = tar::Header::new_gnu();
    header.set_path("f").unwrap();
    header.set_mode(0o644);
    header.set_uid(u64::from(u32::MAX) + 1);
    header.set_gid(0);
    header.set_size(0);
    header.set_cksum();
    let mut builder = tar::Builder::new(Vec::new());
    builder.append(&header, &b""[..]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let error = unpack_within(
        builder.into_inner().unwrap().as_slice(),
        dir.path(),
        LowerLayers::default(),
        LAYER_BYTES_MAX,
    )
    .unwrap_err();
    assert_eq!(error.to_string(), "layer entry f: uid 4294967296 is not between 0 and 4294967294");
}

/// A PAX extended header.
fn pax(records: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (key, value) in records {
        let rest = key.len() + value.len() + 3;
        let length = (rest + 1..).find(|length| rest + length.to_string().len() == *length).unwrap();
        bytes.extend([format!("{length} {key}=").as_bytes(), value, b"\n"].concat());
    }
    bytes
}

impl Layer {
    fn pax(self, records: &[(&str, &[u8])]) -> Self {
        self.add(EntryType::XHeader, "pax", 0o644, "", &pax(records))
    }

    /// Overwrites bytes of the header that is `back` blocks before the end.
    fn patch(mut self, back: usize, at: usize, bytes: &[u8]) -> Self {
        let archive = self.0.get_mut();
        let start = archive.len() - back * 512;
        let block = &mut archive[start..start + 512];
        block[at..at + bytes.len()].copy_from_slice(bytes);
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
        self
    }
}

#[test]
fn pax_values_may_hold_newlines() {
    // cap_dac_override and cap_fowner are the byte 0x0a.
    let capability = [0x0200_0001u32, 0x0a, 0, 0, 0].map(u32::to_le_bytes).concat();
    let (dir, outcome) = Layer::new()
        .pax(&[
            ("SCHILY.xattr.security.capability", &capability),
            ("SCHILY.xattr.security.ima", b"\x03\x02ab\ncd"),
            ("SCHILY.xattr.user.comment", b"one\n13 path=evil\ntwo"),
            ("path", b"new\nline"),
            ("uid", b"1000650000"),
            ("gid", b""),
            ("mtime", b"1234.5"),
        ])
        .add(EntryType::Regular, "short", 0o755, "", b"x")
        .unpack();
    outcome.unwrap();
    let file = dir.path().join("layer/new\nline");
    assert_eq!(attributes::get(&file, "security.capability").unwrap(), Some(capability));
    assert_eq!(attributes::get(&file, "user.comment").unwrap().unwrap(), b"one\n13 path=evil\ntwo");
    let found = std::fs::metadata(file).unwrap();
    assert_eq!(
        (found.uid(), found.gid(), found.mtime(), found.mtime_nsec()),
        (1_000_650_000, 8, 1234, 500_000_000)
    );
}

#[test]
fn blank_numeric_header_fields_are_read_as_zero() {
    let (dir, outcome) = Layer::new()
        .add(EntryType::Regular, "nul", 0o644, "", b"")
        .patch(1, 108, &[0; 40])
        .add(EntryType::Regular, "spaces", 0o644, "", b"")
        .patch(1, 108, &[b' '; 40])
        .unpack();
    outcome.unwrap();
    for name in ["nul", "spaces"] {
        let found = std::fs::metadata(dir.path().join("layer").join(name)).unwrap();
        assert_eq!((found.uid(), found.gid(), found.len(), found.mtime()), (0, 0, 0, 0), "{name}");
    }
}

#[test]
fn dot_dot_is_resolved_within_the_root() {
    let (dir, outcome) = Layer::new()
        .add(EntryType::Regular, "usr/bin/../lib/f", 0o644, "", b"f")
        .add(EntryType::Regular, "../../above", 0o644, "", b"above")
        .add(EntryType::Link, "same", 0o644, "../usr/./x/../lib/f", b"")
        .add(EntryType::Regular, "usr/..", 0o600, "", b"")
        .unpack();
    outcome.unwrap();
    let layer = dir.path().join("layer");
    let read = |name: &str| std::fs::read_to_string(layer.join(name)).unwrap();
    assert_eq!([read("usr/lib/f"), read("above"), read("same")], ["f", "above", "f"]);
    assert!(!layer.join("usr/bin").exists());
    assert_eq!(std::fs::metadata(layer).unwrap().uid(), 0, "a file does not describe the root");
}

#[test]
fn legacy_and_nonconforming_tar_headers_are_accepted() {
    let (dir, outcome) = Layer::new()
        // V7 marks a directory by its name alone.
        .add(EntryType::Regular, "v7/", 0o755, "", b"")
        .patch(1, 156, &[0])
        // Only files have content, whatever size the header states.
        .add(EntryType::Directory, "sized", 0o755, "", b"")
        .patch(1, 124, b"00000010000")
        .add(EntryType::Regular, "v7/ancient", 0o644, "", b"")
        .patch(1, 136, &[0xff; 12])
        .add(EntryType::XGlobalHeader, "global", 0o644, "", &pax(&[("comment", b"ignored")]))
        .add(EntryType::GNULongName, "././@LongLink", 0, "", b"sized/long\0")
        .add(EntryType::GNULongLink, "././@LongLink", 0, "", b"target\0")
        .add(EntryType::Symlink, "s", 0o777, "t", b"")
        .unpack();
    outcome.unwrap();
    let layer = dir.path().join("layer");
    assert_eq!(std::fs::metadata(layer.join("v7/ancient")).unwrap().mtime(), 0);
    assert_eq!(std::fs::read_link(layer.join("sized/long")).unwrap(), Path::new("target"));
    assert!(!layer.join("global").exists());
}

#[test]
fn all_gnu_sparse_formats_are_unpacked() {
    let mut map_and_data = b"2\n2\n2\n6\n1\n".to_vec();
    map_and_data.resize(512, 0);
    map_and_data.extend(b"abc");
    let octal = |numbers: &[u64]| numbers.iter().map(|n| format!("{n:011o}\0")).collect::<String>();
    let (dir, outcome) = Layer::new()
        .pax(&[
            ("GNU.sparse.size", b"9"),
            ("GNU.sparse.numblocks", b"2"),
            ("GNU.sparse.offset", b"2"),
            ("GNU.sparse.numbytes", b"2"),
            ("GNU.sparse.offset", b"6"),
            ("GNU.sparse.numbytes", b"1"),
        ])
        .add(EntryType::Regular, "0.0", 0o644, "", b"abc")
        .pax(&[("GNU.sparse.size", b"9"), ("GNU.sparse.name", b"0.1"), ("GNU.sparse.map", b"2,2,6,1")])
        .add(EntryType::Regular, "GNUSparseFile.0/0.1", 0o644, "", b"abc")
        .pax(&[
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.minor", b"0"),
            ("GNU.sparse.name", b"1.0"),
            ("GNU.sparse.realsize", b"9"),
        ])
        .add(EntryType::Regular, "GNUSparseFile.0/1.0", 0o644, "", &map_and_data)
        .add(EntryType::GNUSparse, "gnu", 0o644, "", b"abc")
        .patch(2, 386, octal(&[2, 2, 6, 1]).as_bytes())
        .patch(2, 483, octal(&[9]).as_bytes())
        .unpack();
    assert_eq!(outcome.unwrap().bytes, 36);
    for name in ["0.0", "0.1", "1.0", "gnu"] {
        assert_eq!(std::fs::read(dir.path().join("layer").join(name)).unwrap(), b"\0\0ab\0\0c\0\0", "{name}");
    }
}

#[test]
fn malformed_archives_are_refused() {
    let file = |layer: Layer| layer.add(EntryType::Regular, "f", 0o644, "", b"abc");
    let sparse = |size: &[u8], map: &[u8]| {
        file(Layer::new().pax(&[("GNU.sparse.size", size), ("GNU.sparse.map", map)]))
    };
    for (layer, message) in [
        (file(Layer::new().add(EntryType::XHeader, "pax", 0, "", b"99 a=b\n")), "invalid PAX record"),
        (file(Layer::new().add(EntryType::XHeader, "pax", 0, "", b"1 a=b\n")), "invalid PAX record"),
        (file(Layer::new().pax(&[("path", b"a\0b")])), "invalid PAX record"),
        (file(Layer::new().pax(&[("size", b"-1")])), "negative size"),
        (file(Layer::new().pax(&[("size", b"99999")])), "unexpected end"),
        (file(Layer::new().pax(&[("uid", b"-1")])), "uid -1 is not between"),
        (file(Layer::new()).patch(2, 108, b"9"), "invalid number"),
        (sparse(b"9", b"6,1,2,2"), "invalid sparse map"),
        (sparse(b"9", b"8,3"), "invalid sparse map"),
        (sparse(b"9", b"0,2"), "invalid sparse map"),
        (sparse(b"9000000000000000000", b"0,3"), "layer has more than"),
    ] {
        let error = layer.unpack().1.unwrap_err().to_string();
        assert!(error.contains(message), "{message}: {error}");
    }
}
