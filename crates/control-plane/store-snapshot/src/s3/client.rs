//! S3 requests: list, put, get and delete.

use super::request::{Call, Retries};
use super::route::{Route, Target};
use super::{Credentials, Error, Identity, Location, Lookup, xml};
use crate::error::Error as Failure;
use crate::place::ListedFile;
use bytes::Bytes;
use http::{Method, StatusCode};
use isopod_http_connection::client::{self, Proxies, Settings};
use isopod_pki::tls::{ServerTrust, complete_roots};
use isopod_pki::x509::Roots;
use parking_lot::Mutex;
use std::io::SeekFrom;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

/// The part size of multipart uploads; smaller files take one request, and a failure repeats one part. S3 allows 10,000
/// parts of at least 5 MiB.
pub(crate) const PART_BYTES: usize = if cfg!(test) { 4096 } else { 8 << 20 };
/// Limit on an object that is read into memory. restic's packs have up to 128 MiB and a blob.
const OBJECT_BYTES_MAX: usize = 512 << 20;
/// How long a request may make no progress.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// How long the keys of a role are used. Its service hands out new ones at least five minutes before they expire.
const TEMPORARY_AGE_MAX: Duration = Duration::from_secs(120);

/// A client of one location.
pub struct Client {
    pub(super) location: Location,
    pub(super) http: client::Client,
    pub(super) route: Mutex<Route>,
    /// The keys of a role, and when they were fetched.
    temporary: Mutex<Option<(Instant, Credentials)>>,
    /// The length of a second in the pauses between attempts.
    pub(super) second: Duration,
}

impl Client {
    /// Makes no request.
    pub fn new(location: &Location) -> Result<Self, Failure> {
        Self::of(location).map_err(failed("create the S3 client"))
    }

    fn of(location: &Location) -> Result<Self, Error> {
        let roots = match &location.endpoint_ca {
            Some(bundle) => complete_roots(&bundle.pem())
                .map_err(|_| Error::Flag("--s3-endpoint-ca contains no valid certificate"))?,
            None => Roots::system(),
        };
        let http = client::Client::new(settings(roots));
        let route = Mutex::new(Route::new(location)?);
        Ok(Client {
            location: location.clone(),
            http,
            route,
            temporary: Mutex::default(),
            second: if cfg!(test) { Duration::ZERO } else { Duration::from_secs(1) },
        })
    }

    /// Scales the pauses between attempts, for tests that fail many requests.
    #[must_use]
    pub fn with_second(self, second: Duration) -> Self {
        Self { second, ..self }
    }

    /// The keys that sign the next request.
    pub(super) async fn credentials(&self) -> Result<Credentials, Error> {
        let role = match &self.location.credentials {
            Identity::Keys(keys) => return Ok(keys.clone()),
            Identity::File { source, copy } => {
                return Ok(source.current().await.unwrap_or_else(|| copy.clone()));
            }
            Identity::Role(role) => role,
        };
        let known = self.temporary.lock().clone();
        if let Some((_, keys)) = known.filter(|(since, _)| since.elapsed() < TEMPORARY_AGE_MAX) {
            return Ok(keys);
        }
        // STS may be AWS's or the endpoint's own.
        let own = self.location.endpoint_ca.as_ref().and_then(|bundle| complete_roots(&bundle.pem()).ok());
        let keys = role.credentials(settings(own.map_or_else(Roots::system, Roots::with_system))).await?;
        *self.temporary.lock() = Some((Instant::now(), keys.clone()));
        Ok(keys)
    }

    /// Lists the objects directly in the folder.
    pub(crate) async fn list(&self) -> Result<Vec<ListedFile>, Failure> {
        self.listing("", false).await.map_err(failed("list the bucket"))
    }

    /// Lists the objects at any depth below a subfolder, by their paths in it.
    pub async fn list_below(&self, folder: &str) -> Result<Vec<ListedFile>, Error> {
        self.listing(&format!("{folder}/"), true).await
    }

    async fn listing(&self, folder: &str, is_recursive: bool) -> Result<Vec<ListedFile>, Error> {
        let prefix = self.location.key(folder);
        match self.pages(Target::Bucket, &prefix, is_recursive).await {
            // The endpoint's host name has a bucket, in which the name of the bucket is a folder.
            Err(Error::Answered { code, .. }) if code == "NoSuchKey" && self.has_bucket_in_host() => {
                self.pages(Target::Endpoint, &format!("{}/{prefix}", self.location.bucket), is_recursive)
                    .await
            }
            listed => listed,
        }
    }

    fn has_bucket_in_host(&self) -> bool {
        let host = self.location.endpoint.split_once("://").map_or("", |(_, host)| host);
        self.location.lookup == Lookup::Path
            && host.strip_prefix(&self.location.bucket).is_some_and(|rest| rest.starts_with('.'))
    }

    async fn pages(
        &self,
        target: Target<'_>,
        prefix: &str,
        is_recursive: bool,
    ) -> Result<Vec<ListedFile>, Error> {
        let mut found = Vec::new();
        // The parameter that names the next page.
        let mut next: Option<(&str, String)> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", prefix)];
            query.extend((!is_recursive).then_some(("delimiter", "/")));
            query.extend(next.as_ref().map(|(name, value)| (*name, value.as_str())));
            let (_, page) = self.exchange(&Call::listing(target, &query)).await?;
            let is_encoded = xml::value(&page, "EncodingType").is_some_and(|encoding| encoding == "url");
            let mut last_key = None;
            for object in xml::elements(&page, "Contents") {
                let value = |name| xml::value(object, name).unwrap_or_default();
                let key = xml::key(is_encoded, object, "Key").unwrap_or_default();
                if let Some(file) = key
                    .strip_prefix(prefix)
                    .filter(|file| !file.is_empty() && (is_recursive || !file.contains('/')))
                {
                    let time = value("LastModified").parse().unwrap_or_default();
                    let bytes = value("Size").parse().unwrap_or_default();
                    found.push(ListedFile { file: file.to_owned(), bytes, time });
                }
                last_key = Some(key);
            }
            if !xml::value(&page, "IsTruncated").is_some_and(|more| more.eq_ignore_ascii_case("true")) {
                return Ok(found);
            }
            // An old server ignores `list-type`, and pages as the first version of the call does.
            let token = xml::value(&page, "NextContinuationToken").map(|token| ("continuation-token", token));
            let marker = xml::key(is_encoded, &page, "NextMarker").or(last_key).map(|key| ("marker", key));
            let following = token.or(marker);
            if following.is_none() || following == next {
                return Err(Error::InvalidResponse("the truncated listing has no new continuation token"));
            }
            next = following;
        }
    }

    /// Stores a local file; once this returns, the object is there with the file's size, unless the credentials
    /// may only write.
    pub(crate) async fn put(&self, from: &Path, file: &str) -> Result<(), Failure> {
        let key = self.location.key(file);
        self.store(from, &key).await.map_err(failed(format!("store {key}")))
    }

    async fn store(&self, from: &Path, key: &str) -> Result<(), Error> {
        let mut source = tokio::fs::File::open(from).await.map_err(unread)?;
        let size = source.metadata().await.map_err(unread)?.len();
        let first = piece(&mut source).await?;
        if first.len() as u64 == size {
            self.exchange(&Call { body: first, ..Call::new(Method::PUT, key, &[]) }).await?;
        } else {
            self.put_in_parts(key, first, &mut source, size).await?;
        }
        match self.size(key).await {
            Ok(Some(found)) if found != size => Err(Error::Size { found, sent: size }),
            // The server has checked the content against its signature and checksum.
            Ok(_) | Err(Error::Answered { status: StatusCode::FORBIDDEN, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn put_in_parts(
        &self,
        key: &str,
        first: Bytes,
        source: &mut tokio::fs::File,
        size: u64,
    ) -> Result<(), Error> {
        let (_, begun) = self.exchange(&Call::new(Method::POST, key, &[("uploads", "")])).await?;
        let upload =
            xml::value(&begun, "UploadId").ok_or(Error::InvalidResponse("the response has no UploadId"))?;
        let query = [("uploadId", upload.as_str())];
        let stored = self.parts(key, &upload, first, source).await;
        let ended = match stored {
            Ok(list) => {
                let call = Call { body: list.into(), ..Call::new(Method::POST, key, &query) };
                // The response to an earlier attempt may have been lost.
                match self.exchange(&call).await.map(drop) {
                    Err(_) if self.size(key).await.is_ok_and(|found| found == Some(size)) => Ok(()),
                    ended => ended,
                }
            }
            Err(error) => Err(error),
        };
        if ended.is_err() {
            // Abort the upload, since its parts are billed until then; report the original error.
            let _ = self.exchange(&Call::new(Method::DELETE, key, &query)).await;
        }
        ended
    }

    /// Uploads the parts, and returns the body that completes the upload.
    async fn parts(
        &self,
        key: &str,
        upload: &str,
        first: Bytes,
        source: &mut tokio::fs::File,
    ) -> Result<String, Error> {
        let mut list =
            String::from(r#"<CompleteMultipartUpload xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#);
        let (mut part, mut number) = (first, 1_u32);
        while !part.is_empty() {
            let number_text = number.to_string();
            let query = [("partNumber", number_text.as_str()), ("uploadId", upload)];
            let call = Call { body: part, ..Call::new(Method::PUT, key, &query) };
            let (headers, _) = self
                .exchange(&call)
                .await
                .map_err(|source| Error::Part { number, source: Box::new(source) })?;
            let tag = headers.get("etag").and_then(|tag| tag.to_str().ok());
            let tag =
                xml::escape(tag.ok_or(Error::InvalidResponse("the response to a part upload has no ETag"))?);
            list.push_str(&format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"));
            part = piece(source).await?;
            number += 1;
        }
        list.push_str("</CompleteMultipartUpload>");
        Ok(list)
    }

    /// Fetches an object into a file that is open.
    pub(crate) async fn get(&self, file: &str, to: &mut tokio::fs::File) -> Result<(), Failure> {
        let key = self.location.key(file);
        self.fetch(&key, to).await.map_err(failed(format!("fetch {key}")))
    }

    async fn fetch(&self, key: &str, to: &mut tokio::fs::File) -> Result<(), Error> {
        let (mut retries, mut length) = (Retries::new(self), 0);
        loop {
            let before = length;
            let Err(error) = self.receive(key, to, &mut length).await else { return Ok(()) };
            if length > before {
                retries = Retries::new(self);
            }
            retries.wait(error).await?;
        }
    }

    /// Downloads what follows the first `length` bytes, and counts it. A snapshot's key is never written twice.
    async fn receive(&self, key: &str, to: &mut tokio::fs::File, length: &mut u64) -> Result<(), Error> {
        let unwritten = |error| Error::File("failed to write the downloaded snapshot", error);
        let mut answer = self.send(&Call { from: *length, ..Call::new(Method::GET, key, &[]) }).await?;
        // A server may ignore the range.
        let mut at = if answer.status == StatusCode::PARTIAL_CONTENT { *length } else { 0 };
        to.seek(SeekFrom::Start(at)).await.map_err(unwritten)?;
        while let Some(piece) = answer.chunk().await? {
            to.write_all(&piece).await.map_err(unwritten)?;
            at += piece.len() as u64;
            *length = at.max(*length);
        }
        to.flush().await.map_err(unwritten)
    }

    /// Reads an object that fits in memory, or as much of a range as it has. `None` if it is missing.
    pub async fn read(&self, file: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        let (key, mut retries) = (self.location.key(file), Retries::new(self));
        let (from, until) = range.map_or((0, None), |range| (range.start, Some(range.end)));
        loop {
            let attempt = async {
                let mut answer =
                    self.send(&Call { from, until, ..Call::new(Method::GET, &key, &[]) }).await?;
                // A server may ignore the range.
                let start = if answer.status == StatusCode::PARTIAL_CONTENT { 0 } else { from as usize };
                let bytes = answer.bytes(OBJECT_BYTES_MAX).await?;
                let end = until.map_or(bytes.len(), |until| bytes.len().min(start + (until - from) as usize));
                Ok(bytes.slice(start.min(end)..end))
            };
            match attempt.await {
                Ok(bytes) => return Ok(Some(bytes)),
                Err(error) if self.is_missing(&key, &error).await => return Ok(None),
                Err(Error::Answered { status: StatusCode::RANGE_NOT_SATISFIABLE, .. }) => {
                    return Ok(Some(Bytes::new()));
                }
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    /// Whether the error of a read says that the object does not exist. A 404 without S3's code may be a proxy's.
    async fn is_missing(&self, key: &str, error: &Error) -> bool {
        let Error::Answered { status: StatusCode::NOT_FOUND, code, .. } = error else { return false };
        if !code.is_empty() {
            return code != "NoSuchBucket";
        }
        // The object is the first with its key as the prefix.
        let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", key)];
        let listed = self.attempt(&Call::listing(Target::Bucket, &query)).await;
        listed.is_ok_and(|(_, page)| {
            let is_encoded = xml::value(&page, "EncodingType").is_some_and(|encoding| encoding == "url");
            xml::key(is_encoded, &page, "Key").is_none_or(|first| first != key)
        })
    }

    /// Stores an object in one request.
    pub async fn write(&self, file: &str, body: Bytes) -> Result<(), Error> {
        self.exchange(&Call { body, ..Call::new(Method::PUT, &self.location.key(file), &[]) }).await.map(drop)
    }

    /// Has the server copy an object. Returns false if the server cannot do that.
    pub async fn copy(&self, from: &str, to: &str) -> Result<bool, Error> {
        let [from, to] = [from, to].map(|file| self.location.key(file));
        match self.exchange(&Call { source: Some(&from), ..Call::new(Method::PUT, &to, &[]) }).await {
            Err(Error::Answered { status: StatusCode::NOT_IMPLEMENTED, .. }) => Ok(false),
            answer => Ok(answer?.1.contains("CopyObjectResult")),
        }
    }

    pub(crate) async fn delete(&self, file: &str) -> Result<(), Failure> {
        self.remove(file).await.map_err(failed(format!("delete {}", self.location.key(file))))
    }

    /// Deletes an object; a missing one is not an error.
    pub async fn remove(&self, file: &str) -> Result<(), Error> {
        match self.exchange(&Call::new(Method::DELETE, &self.location.key(file), &[])).await {
            // Google Cloud Storage says so where S3 reports success.
            Err(Error::Answered { code, .. }) if code == "NoSuchKey" => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn size(&self, key: &str) -> Result<Option<u64>, Error> {
        let (headers, _) = self.exchange(&Call::new(Method::HEAD, key, &[])).await?;
        let length = headers.get("content-length").and_then(|length| length.to_str().ok());
        Ok(length.and_then(|length| length.parse().ok()))
    }
}

fn settings(roots: Roots) -> Settings {
    Settings {
        tls: Some(ServerTrust::new(roots).client_config(None, &["http/1.1"]).into()),
        proxies: Proxies::of_process().clone(),
        read_timeout: SILENCE_MAX,
        ..Settings::default()
    }
}

fn failed(operation: impl Into<String>) -> impl FnOnce(Error) -> Failure {
    move |source| Failure::Bucket { operation: operation.into(), source }
}

fn unread(error: std::io::Error) -> Error {
    Error::File("failed to read the snapshot", error)
}

/// The next part of a file; empty at its end.
async fn piece(source: &mut tokio::fs::File) -> Result<Bytes, Error> {
    let mut piece = Vec::with_capacity(PART_BYTES);
    source.take(PART_BYTES as u64).read_to_end(&mut piece).await.map_err(unread)?;
    Ok(piece.into())
}
