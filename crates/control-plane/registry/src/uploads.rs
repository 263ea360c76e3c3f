//! Uploads of blobs. An upload is only a file, so it outlives a restart.
//!
//! A request locks the file, and the lock lasts until its last write has ended. So nothing is appended between the check
//! of the digest and the move into the store, or afterwards.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::BodyExt;
use isopod_http_connection::mounted::Body;
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use crate::error::Error;
use crate::names::{Digest, Repository};
use crate::store::{GRACE_SECONDS, Registry, UPLOADS};

/// The largest layer that the runtime unpacks.
const BLOB_BYTES_MAX: u64 = 128 << 30;
/// Clients leave one behind for each failed mount, and for each push that is interrupted. A namespace may have as many
/// as remain free.
const UPLOADS_MAX: usize = 4096;
/// The free space is checked again after this many bytes.
const CHECK_BYTES: u64 = 1 << 20;
/// How long a client may send nothing.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// An upload that one request has locked.
pub(crate) struct Upload {
    pub(crate) id: Uuid,
    /// The bytes that it has.
    pub(crate) length: u64,
    path: PathBuf,
    file: File,
}

/// How the names of a namespace's uploads begin.
fn prefix(repository: &Repository) -> io::Result<String> {
    Ok(Digest::of(repository.namespace().as_bytes(), None)?.file_name() + ".")
}

impl Registry {
    /// An upload continues only in the repository for which it was authorized.
    fn upload_path(&self, repository: &Repository, id: Uuid) -> io::Result<PathBuf> {
        let name = Digest::of(format!("{repository} {id}").as_bytes(), None)?;
        Ok(self.root.join(UPLOADS).join(prefix(repository)? + &name.file_name()))
    }

    /// The files of the uploads in the namespace of a repository.
    pub(crate) fn uploads_of(&self, repository: &Repository) -> io::Result<Vec<PathBuf>> {
        let (prefix, files) = (prefix(repository)?, fs::read_dir(self.root.join(UPLOADS))?.flatten());
        let own = files.filter(|file| file.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
        Ok(own.map(|file| file.path()).collect())
    }

    pub(crate) fn begin_upload(&self, repository: &Repository) -> Result<Upload, Error> {
        crate::store::prepare(&self.root)?;
        if self.expire_uploads()? + self.uploads_of(repository)?.len() >= UPLOADS_MAX {
            return Err(Error::TooManyUploads);
        }
        let id = Uuid::new_v4();
        File::options().write(true).create_new(true).mode(0o600).open(self.upload_path(repository, id)?)?;
        self.upload(repository, id)
    }

    pub(crate) fn upload(&self, repository: &Repository, id: Uuid) -> Result<Upload, Error> {
        let path = self.upload_path(repository, id)?;
        let file = match File::options().append(true).open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::UploadUnknown),
            opened => opened?,
        };
        file.try_lock().map_err(|_| Error::UploadInvalid("another request is writing to the upload"))?;
        // The previous holder may have finished it.
        let length = path.metadata().map_err(|_| Error::UploadUnknown)?.len();
        Ok(Upload { id, length, path, file })
    }

    /// Makes an upload a blob of the repository, or else discards it.
    pub(crate) fn finish_upload(
        &self,
        repository: &Repository,
        upload: &Upload,
        digest: &Digest,
    ) -> Result<(), Error> {
        let finish = || {
            if Digest::of(BufReader::with_capacity(1 << 17, File::open(&upload.path)?), Some(digest))?
                != *digest
            {
                return Err(Error::DigestInvalid("the content has another digest"));
            }
            upload.file.sync_all()?;
            self.add_blob(repository, digest, &upload.path)
        };
        finish().inspect_err(|_| upload.discard())
    }

    /// Removes the abandoned uploads, and counts the others.
    pub(crate) fn expire_uploads(&self) -> io::Result<usize> {
        let (mut count, now) = (0, self.now());
        for entry in fs::read_dir(self.root.join(UPLOADS))? {
            let entry = entry?;
            let is_abandoned = entry.metadata().is_ok_and(|found| now - found.mtime() >= GRACE_SECONDS);
            count += usize::from(!is_abandoned || fs::remove_file(entry.path()).is_err());
        }
        Ok(count)
    }
}

impl Upload {
    pub(crate) fn discard(&self) {
        // It expires otherwise.
        let _ = fs::remove_file(&self.path);
    }

    /// Appends a request's body. What has arrived of one that is cut off stays, for the client to continue.
    ///
    /// `held` is what the namespace has stored, if it gets only a share of the disk.
    pub(crate) async fn append(
        &mut self,
        mut body: Body,
        registry: &Registry,
        held: Option<u64>,
    ) -> Result<(), Error> {
        let (begun, mut checked) = (self.length, self.length);
        let require_room = |length: u64, more: u64| {
            isopod_files::blocking::run(|| {
                registry.require_room(held.map(|held| held + length - begun), more)
            })
        };
        let mut file = tokio::fs::File::from_std(self.file.try_clone()?);
        let appended = async {
            let is_too_large = |length: u64, more: u64| length.saturating_add(more) > BLOB_BYTES_MAX;
            let announced = hyper::body::Body::size_hint(&body).lower();
            let cut = || Error::UploadInvalid("the request's body is incomplete");
            if is_too_large(self.length, announced) {
                return Err(Error::TooLarge(BLOB_BYTES_MAX));
            }
            if announced > 0 {
                require_room(self.length, announced)?;
            }
            while let Some(frame) =
                tokio::time::timeout(SILENCE_MAX, body.frame()).await.map_err(|_| cut())?
            {
                let data = frame.map_err(|_| cut())?.into_data().unwrap_or_default();
                if is_too_large(self.length, data.len() as u64) {
                    return Err(Error::TooLarge(BLOB_BYTES_MAX));
                }
                if self.length >= checked {
                    require_room(self.length, data.len() as u64)?;
                    checked = self.length + CHECK_BYTES;
                }
                file.write_all(&data).await?;
                self.length += data.len() as u64;
            }
            Ok(())
        };
        let appended = appended.await;
        let appended = file.flush().await.map_err(Error::from).and(appended);
        // A full disk gets its space back.
        if matches!(appended, Err(Error::Storage(_) | Error::TooLarge(_) | Error::NoRoom(_))) {
            isopod_files::blocking::run(|| self.discard());
        }
        // Clients read the response only after they have sent the body, and would see a reset instead.
        if matches!(appended, Err(Error::NoRoom(_))) {
            let _ =
                tokio::time::timeout(SILENCE_MAX, async { while let Some(Ok(_)) = body.frame().await {} })
                    .await;
        }
        appended
    }
}
