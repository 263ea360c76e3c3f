//! Saved images: a small store with the images of one cluster, for its snapshot and for the copies made from that.
//!
//! The store never gains or loses a layer. It only gives up a tag when another image is imported or pulled under it.
//! Its layers may come from a file of unknown origin and cannot be verified, since layer blobs are not kept, so
//! nothing moves them into the shared store.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};

use super::index::Index;
use super::{ClusterImages, DOCUMENT_BYTES_MAX, ImageRecord, ImageStore, LayerRecord};
use crate::layer_format::LayerFormat;
use crate::snapshotter::probe_overlay;
use isopod_shim::error::{Context, Error};

/// Limit on an index from elsewhere, which is read into memory. It fits thousands of images.
const INDEX_BYTES_MAX: u64 = 16 << 20;

impl ImageStore {
    /// Creates a store in `target` with the images of a cluster that uses this shared store: those of its containers,
    /// its saved ones, and all imported ones, which it could not pull. Returns their names.
    ///
    /// `link_tree` creates its second argument as a copy of the first, preferably of hard links.
    pub fn save(
        &self,
        cluster: &ClusterImages,
        target: &Path,
        link_tree: &dyn Fn(&Path, &Path) -> io::Result<()>,
    ) -> Result<Vec<String>, Error> {
        let _busy = self.busy()?;
        let earlier = ImageStore::at(&cluster.saved);
        let (shared_index, earlier_index) = (self.index()?, earlier.index()?);
        let images = select(&shared_index, &earlier_index, &cluster.references()?);
        let store = ImageStore::at(target);
        // Layer 0 is the empty layer.
        for dir in [target.join("images/blobs/sha256"), store.layers_root().join("0")] {
            std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
        }
        let mut index = Index::default();
        for image in &images {
            let (source, from) = match earlier_index.find(&image.id) {
                Some(_) => (&earlier, &earlier_index),
                None => (self, &shared_index),
            };
            if index.format_in_use().is_some_and(|format| format != from.format) {
                return Err(Error::Precondition(
                    "the cluster's images have different layer formats, since its snapshot was made as another \
                     user or on another filesystem"
                        .to_owned(),
                ));
            }
            index.format = from.format;
            store.write_blob(&source.read_blob(&image.id)?)?;
            for chain in &image.chain_ids {
                if index.layers.contains_key(chain) {
                    continue;
                }
                let layer = from.layer(chain)?;
                index.next_dir += 1;
                let (old, new) = (source.layer_path(layer.dir), store.layer_path(index.next_dir));
                link_tree(&old, &new).what(|| format!("link {} to {}", old.display(), new.display()))?;
                index.layers.insert(chain.clone(), LayerRecord { dir: index.next_dir, ..*layer });
            }
        }
        let names = images.iter().flat_map(names_of).collect();
        index.images = images;
        // Without the lock, whose file all copies would share.
        super::index::write_atomically(&store.index_path(), &index.encode()?)?;
        Ok(names)
    }

    /// Takes a tag from a saved image, unless that is the image `id`.
    pub(super) fn yield_tag(&self, tag: &str, id: &str) -> Result<(), Error> {
        let has_it = |image: &ImageRecord| image.id != id && image.tags.iter().any(|known| known == tag);
        if !self.index()?.images.iter().any(has_it) {
            return Ok(());
        }
        let changed = self.change(|index| {
            index.move_tags(&[tag.to_owned()], id);
            Ok(())
        });
        match changed {
            // The cluster was deleted meanwhile.
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// The images to save, with the names that they have in the cluster.
fn select(shared: &Index, saved: &Index, references: &[String]) -> Vec<ImageRecord> {
    let all = shared.clone().with_images_of(saved);
    let used: BTreeSet<&str> =
        references.iter().filter_map(|name| Some(all.find(name)?.id.as_str())).collect();
    let is_wanted = |image: &&ImageRecord| match (image.is_superseded(), used.contains(image.id.as_str())) {
        // The containers of a copy are created again, by name.
        (true, is_used) => is_used && !image.digests.is_empty(),
        (false, is_used) => is_used || image.pinned || saved.find(&image.id).is_some(),
    };
    all.images.iter().filter(is_wanted).cloned().collect()
}

fn names_of(image: &ImageRecord) -> Vec<String> {
    match image.tags.is_empty() {
        true => vec![image.digests.first().unwrap_or(&image.id).clone()],
        false => image.tags.clone(),
    }
}

/// Checks that `root` is a complete store as [`ImageStore::save`] makes it, in which no path that the runtime opens
/// leads elsewhere, and that its layers can be mounted here. The content of layers is not checked.
pub fn check_saved(root: &Path) -> Result<(), Error> {
    let store = ImageStore::at(root);
    let blobs = root.join("images/blobs/sha256");
    let directories = [root.join("images"), root.join("images/blobs"), blobs.clone(), store.layers_root()];
    let is_expected = |path: &Path, found: &Metadata| match path.parent() {
        Some(parent) if parent == blobs => found.is_file() && found.len() <= DOCUMENT_BYTES_MAX,
        Some(parent) if parent == store.layers_root() => found.is_dir(),
        _ if path == store.index_path() => found.is_file() && found.len() <= INDEX_BYTES_MAX,
        _ => found.is_dir() && (path == root || directories.iter().any(|known| known == path)),
    };
    let check = |path: &Path| {
        let found = std::fs::symlink_metadata(path).what(|| format!("stat {}", path.display()))?;
        match is_expected(path, &found) {
            true => Ok(()),
            false => Err(Error::Invalid(format!("{} does not belong in an image store", path.display()))),
        }
    };
    check(root)?;
    // Each directory is checked as an entry of an earlier one before it is listed.
    for dir in [root].into_iter().chain(directories.iter().map(PathBuf::as_path)) {
        let what = || format!("list {}", dir.display());
        for entry in std::fs::read_dir(dir).what(what)? {
            check(&entry.what(what)?.path())?;
        }
    }
    check(&store.index_path())?;
    let index = store.index()?;
    for layer in index.layers.values() {
        check(&store.layer_path(layer.dir))?;
    }
    for image in &index.images {
        if !image.id.starts_with("sha256:") {
            return Err(Error::Invalid(format!("{:?} is not an image ID", image.id)));
        }
        if store.config(image)?.chain_ids() != image.chain_ids {
            return Err(Error::Invalid(format!(
                "image {} lists other layers than its configuration",
                image.id
            )));
        }
        image.chain_ids.iter().try_for_each(|chain| index.layer(chain).map(drop))?;
    }
    match index.format_in_use() {
        None | Some(LayerFormat::Portable) => Ok(()),
        Some(format) => probe_overlay(root, format).map_err(|why| {
            Error::Precondition(format!(
                "the images were unpacked for an overlayfs that does not work here, as when root saved them and \
                 another user imports them: {why}"
            ))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::{PackOptions, pack_binary};
    use std::process::Command;

    fn index(images: &[(char, &str, bool)]) -> Index {
        let mut index = Index::default();
        for (digit, name, pinned) in images {
            let id = format!("sha256:{}", digit.to_string().repeat(64));
            let tags = vec![format!("r.example/{name}:1")];
            index.insert(ImageRecord { id, tags, pinned: *pinned, ..ImageRecord::default() });
        }
        index
    }

    #[test]
    fn used_and_imported_images_are_selected_for_saving() {
        let shared = index(&[
            ('1', "pulled", false),
            ('2', "pulled-by-another", false),
            ('3', "imported", true),
            ('4', "imported", true),
            ('5', "from-snapshot", true),
        ]);
        let saved = index(&[('6', "from-snapshot", false)]);
        let references = ["r.example/pulled:1".to_owned(), "3".repeat(64)];
        let selected = select(&shared, &saved, &references);
        let found: Vec<_> =
            selected.iter().map(|i| format!("{} {}", &i.id[7..8], i.tags.join(","))).collect();
        assert_eq!(found, ["1 r.example/pulled:1", "4 r.example/imported:1", "6 r.example/from-snapshot:1"]);
    }

    /// Needs root, for the trial mount.
    #[test]
    fn a_damaged_store_is_refused() {
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let store = ImageStore::open_shared(&tmp.path().join("shared")).unwrap();
        let options = PackOptions {
            tag: "r.example/app:1".into(),
            target: "/app".into(),
            entrypoint: vec![],
            cmd: vec![],
            links: vec![],
            user: String::new(),
            pinned: true,
        };
        pack_binary(&store, "/bin/true".as_ref(), &options).unwrap();
        let link_tree =
            |from: &Path, to: &Path| Command::new("cp").arg("-al").args([from, to]).status().map(drop);
        let cluster = ClusterImages { name: "a".into(), saved: tmp.path().join("none"), runtimes: vec![] };
        for (i, (damage, expected)) in [
            ("mv l ../layers; ln -s ../layers l", "/l does not belong"),
            ("mv l/1 ../layer; ln -s ../../layer l/1", "/l/1 does not belong"),
            ("ln -s ../../outside images/lock", "/lock does not belong"),
            ("rm images/index.json; mkfifo images/index.json", "/index.json does not belong"),
            ("rm images/index.json", "failed to stat"),
            ("rm -r l/1", "failed to stat"),
            ("echo >> images/blobs/sha256/$(ls images/blobs/sha256)", "digest mismatch"),
            ("sed -i s/app/api/ images/index.json", "does not match the checksum"),
            (r#"sed -i 's/checksum/x/; s/"id":"[^"]*"/"id":""/' images/index.json"#, "is not an image ID"),
            (
                r#"sed -i 's/checksum/x/; s/"version":[0-9]/"version":99/' images/index.json"#,
                "format version 99",
            ),
        ]
        .into_iter()
        .enumerate()
        {
            let dir = tmp.path().join(i.to_string());
            store.save(&cluster, &dir, &link_tree).unwrap();
            check_saved(&dir).unwrap();
            assert!(Command::new("sh").args(["-ec", damage]).current_dir(&dir).status().unwrap().success());
            let error = check_saved(&dir).unwrap_err().to_string();
            assert!(error.contains(expected), "{damage}: {error}");
        }
    }
}
