//! Exports and imports, and archives that isopod did not write.

use std::fs;

use super::*;
use crate::saved::tests::{Fixture, assert_links_and_holes, listing, manifest, put};

use isopod_dir_tree::copy::Metadata;

fn import(fixture: &Fixture, file: &Path) -> Result<(), Error> {
    let archive = Archive::open(file, &mut |_, _| Ok(()))?;
    let (draft, manifest) = (fixture.snapshots.begin("imported")?, archive.manifest().clone());
    archive.extract(&draft, &mut |_, _| Ok(()))?;
    draft.commit(&manifest)
}

fn export(fixture: &Fixture) -> PathBuf {
    fixture.save("a", "s");
    put(&fixture.path("snapshots/s/images/index.json"), b"{}");
    let file = fixture.path("file");
    fixture.snapshots.open("s").unwrap().export(&file, &mut |_, _| Ok(())).unwrap();
    file
}

#[test]
fn export_and_import_preserve_files_and_manifest() {
    let fixture = Fixture::new();
    import(&fixture, &export(&fixture)).unwrap();
    fixture.restore("imported", "b");
    assert_eq!(listing(&fixture.root("b")), listing(&fixture.root("a")));
    assert_links_and_holes(&fixture.root("snapshots/imported"));
    let [saved, imported] = ["s", "imported"].map(|name| fixture.snapshots.open(name).unwrap());
    assert_eq!(imported.manifest(), saved.manifest());
    assert_eq!(listing(&imported.images()), listing(&saved.images()));
}

#[test]
fn every_changed_byte_and_every_truncation_is_noticed() {
    let fixture = Fixture::new();
    let file = export(&fixture);
    let good = fs::read(&file).unwrap();
    let open = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        Archive::open(&file, &mut |_, _| Ok(())).err().expect("an error")
    };
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 0x10;
        match (at, open(&changed), open(&good[..at])) {
            (..24, Error::NotAnArchive(_), Error::NotAnArchive(_))
            | (24..28, Error::Newer { .. }, Error::NotAnArchive(_))
            | (28.., Error::Damaged { .. }, Error::Damaged { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_crafted_archive_is_refused_and_writes_nothing() {
    let fixture = Fixture::new();
    let (file, outside) = (fixture.path("file"), fixture.path("outside"));
    put(&outside.join("secret"), b"kept");
    let before = listing(&outside);
    let entry = |path: &str, kind| Entry { path: path.into(), kind, metadata: Metadata::default() };
    let inside = |path: &str, kind| entry(&format!("nodes/n/root/{path}"), kind);
    let link = |name: &str, target: &Path| inside(name, Kind::Symlink { target: target.into() });
    let hard_link = |target: &Path| inside("link", Kind::HardLink { target: target.into() });
    // Every file gets the four bytes of `secret`.
    let data = || Kind::File { size: 4 };
    let mut redirect = inside("dir", Kind::Directory);
    redirect.metadata.xattrs.push((b"trusted.overlay.redirect".to_vec(), b"/".to_vec()));
    let nested = (1..300).map(|depth| inside(&vec!["d"; depth].join("/"), Kind::Directory));
    for (entries, reason) in [
        (vec![entry(outside.join("new").to_str().unwrap(), data())], "is not inside the snapshot"),
        (vec![inside("../../../../../outside/new", data())], "is not inside the snapshot"),
        (vec![link("way", &outside), inside("way/new", data())], "its parent is not a directory"),
        (vec![link("way", &outside), inside("way", Kind::Directory)], "File exists"),
        (vec![link("way", &outside.join("secret")), inside("way", data())], "File exists"),
        (vec![hard_link(&outside.join("secret"))], "is not inside the snapshot"),
        (vec![link("way", &outside), hard_link(Path::new("nodes/n/root/way/secret"))], "symbolic links"),
        (vec![link("etc", &outside)], "not a directory"),
        (vec![inside("var", Kind::Directory), link("var/lib", &outside)], "not a directory"),
        (vec![entry("images", Kind::Symlink { target: outside.clone() })], "not a directory"),
        (vec![entry("nodes/n/lower", Kind::Directory)], "not part of a snapshot"),
        (vec![entry("nodes/other", Kind::Directory)], "not part of a snapshot"),
        (vec![entry("snapshot.json", data())], "not part of a snapshot"),
        (vec![inside("short", Kind::File { size: 3 })], "data beyond its size"),
        (vec![inside("huge", Kind::File { size: 1 << 50 })], "larger than its header says"),
        (vec![redirect], "trusted.overlay.redirect is not allowed"),
        (nested.collect(), "too many nested directories"),
        (vec![], "smaller than its header says"),
    ] {
        let contents = Contents { totals: Totals { entries: 1000, bytes: 1000 }, data_bytes: 0 };
        let written = write(&file, &manifest(Totals::default()), contents, |encoder| {
            let skeleton = ["nodes", "nodes/n", "nodes/n/root"].map(|path| entry(path, Kind::Directory));
            for entry in skeleton.iter().chain(&entries) {
                encoder.entry(entry)?;
                if matches!(entry.kind, Kind::File { .. }) {
                    encoder.content(&File::open(outside.join("secret"))?, &mut |_| Ok(()))?;
                }
            }
            Ok(())
        });
        written.unwrap();
        let error = import(&fixture, &file).unwrap_err().to_string();
        assert!(error.contains("is damaged") && error.contains(reason), "{reason}: {error}");
        assert_eq!(listing(&outside), before, "{reason}");
        assert_eq!(fixture.path("snapshots").read_dir().unwrap().count(), 0, "{reason}");
    }
}
