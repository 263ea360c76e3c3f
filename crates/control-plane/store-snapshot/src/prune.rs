//! Deletes old snapshots. Only a snapshot that passes its checksum counts towards those to keep.

use std::path::{Path, PathBuf};

use crate::error::{self, Error};
use crate::name::{Name, series};
use crate::place::{ListedFile, SnapshotLocation};
use crate::take::blocking;

/// What a prune has found.
#[derive(Debug, Default)]
pub struct Pruned {
    /// The files that were deleted.
    pub deleted: Vec<String>,
    /// The damaged files that are newer than the oldest one to keep. They stay.
    pub damaged: Vec<String>,
}

/// Verifies and prunes the snapshots of a server.
#[derive(Debug)]
pub struct Pruner {
    data_dir: PathBuf,
    /// The objects of a bucket that have passed. A bucket guards its bytes, so each is downloaded only once.
    verified: Vec<ListedFile>,
}

impl Pruner {
    /// Downloads go to the snapshot directory of `data_dir`.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), verified: Vec::new() }
    }

    /// Deletes the snapshots that are older than the newest `keep` intact ones of their label and node.
    ///
    /// # Errors
    /// The location cannot be listed, or a snapshot cannot be downloaded or deleted.
    pub async fn prune(
        &mut self,
        place: &SnapshotLocation,
        keep: usize,
        wanted: impl Fn(&Name) -> bool,
    ) -> Result<Pruned, Error> {
        let (found, mut pruned) = (place.list().await?, Pruned::default());
        self.verified.retain(|file| found.contains(file));
        for files in
            series(&found, |found| &found.file, wanted).into_iter().filter(|files| files.len() > keep)
        {
            let mut intact = 0;
            for found in files {
                if intact == keep {
                    place.delete(&found.file).await?;
                    pruned.deleted.push(found.file.clone());
                } else if self.is_intact(place, found).await? {
                    intact += 1;
                } else {
                    pruned.damaged.push(found.file.clone());
                }
            }
        }
        Ok(pruned)
    }

    /// Whether a snapshot passes its checksum.
    ///
    /// # Errors
    /// The snapshot no longer exists, or cannot be downloaded.
    pub async fn is_intact(&mut self, place: &SnapshotLocation, found: &ListedFile) -> Result<bool, Error> {
        let is_remote = matches!(place, SnapshotLocation::S3(_));
        if is_remote && self.verified.contains(found) {
            return Ok(true);
        }
        let (path, _download) = place.get(&found.file, &place.staging_directory(&self.data_dir)).await?;
        let length = path.metadata().map_err(error::file("read", &path))?.len();
        if is_remote && length != found.bytes {
            return error::refused(format!("{place} lists {} with another size than it returns", found.file));
        }
        let is_intact = blocking(move || Ok(isopod_etcd::snapshot::verify(&path).is_ok())).await?;
        self.verified.extend((is_remote && is_intact).then(|| found.clone()));
        Ok(is_intact)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use std::io::Write;

    use isopod_testkit::bucket::{self, Bucket, Objects};

    use super::*;
    use crate::place::PartialFile;
    use crate::s3;

    /// Snapshot `number` and its content, which the upload divides into `parts`.
    fn snapshot(number: u8, parts: usize) -> (String, Vec<u8>) {
        let pages = vec![number; (parts - 1) * s3::PART_BYTES + 512];
        let content = [&pages, ring::digest::digest(&ring::digest::SHA256, &pages).as_ref()].concat();
        (format!("scheduled_a_20261125T03511{number}Z_r{number}.db"), content)
    }

    #[tokio::test]
    async fn a_damaged_snapshot_does_not_displace_an_intact_one() {
        let directory = tempfile::tempdir().unwrap();
        let place = SnapshotLocation::Directory(directory.path().to_owned());
        for number in 0..6 {
            let (file, mut content) = snapshot(number, 1);
            match number {
                1 | 4 => content[7] ^= 1,
                3 => content.truncate(100),
                _ => {}
            }
            std::fs::write(directory.path().join(file), content).unwrap();
        }
        let pruned = Pruner::new(directory.path()).prune(&place, 2, |_| true).await.unwrap();
        let files = |numbers: [u8; 2]| numbers.map(|number| snapshot(number, 1).0).to_vec();
        assert_eq!((pruned.deleted, pruned.damaged), (files([1, 0]), files([4, 3])));
    }

    #[test]
    fn no_failed_request_of_an_upload_or_a_prune_costs_a_kept_snapshot() {
        let (listener, data_dir) =
            (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let token_file = data_dir.path().join("token");
        std::fs::write(&token_file, "token").unwrap();
        let place = SnapshotLocation::S3(s3::Location {
            credentials: s3::Identity::Role(s3::Role::WebIdentity {
                endpoint: format!("{endpoint}{}", bucket::STS_PATH),
                role_arn: "role".into(),
                session_name: "test".into(),
                token_file,
            }),
            endpoint,
            bucket: bucket::BUCKET.into(),
            folder: String::new(),
            region: bucket::REGION.into(),
            lookup: s3::Lookup::Path,
            endpoint_ca: None,
        });
        let (server, runtime) = (Bucket::on(listener), tokio::runtime::Runtime::new().unwrap());
        let save = |number, parts| {
            let ((file, content), (partial, mut to)) =
                (snapshot(number, parts), PartialFile::new(data_dir.path()).unwrap());
            to.write_all(&content).unwrap();
            runtime.block_on(async {
                place.put(partial, &file).await?;
                Pruner::new(data_dir.path()).prune(&place, 2, |_| true).await
            })
        };
        for parts in [1, 3] {
            server.state().objects = Objects::from([snapshot(2, 1), snapshot(3, 1)]);
            let earlier = Objects::from([snapshot(0, 1), snapshot(1, 1), snapshot(2, 1)]);
            server.fail_each_request(
                &earlier,
                || save(4, parts),
                |case, result| {
                    let has = |(file, content)| server.state().objects.get(&file) == Some(&content);
                    assert!(has(snapshot(3, 1)), "{case}");
                    match result {
                        Ok(pruned) => assert!(has(snapshot(4, parts)) && pruned.damaged.is_empty(), "{case}"),
                        Err(error) => {
                            assert!(case != "no fault", "{}", error.report());
                            assert!(has(snapshot(4, parts)) || has(snapshot(2, 1)), "{case}");
                        }
                    }
                    save(5, 1).unwrap_or_else(|error| panic!("{case}: {}", error.report()));
                    assert!(has(snapshot(5, 1)) && server.state().objects.len() == 2, "{case}");
                },
            );
        }
    }
}
