//! S3 requests: list, put, get and delete.

use super::error::explain;
use super::sign::{self, encode_path, hash, query};
use super::{Error, Location, Lookup, xml};
use crate::error::Error as Failure;
use crate::place::ListedFile;
use bytes::Bytes;
use isopod_backoff::Backoff;
use isopod_client::{Clock, SystemClock};
use reqwest::{Method, Response, StatusCode};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The part size of multipart uploads; smaller files take one request, and a failure repeats one part. S3 allows 10,000
/// parts of at least 5 MiB.
const PART_BYTES: usize = 8 << 20;
/// Maximum size of a response other than an object; a listing of 1,000 objects is about 0.5 MB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Attempts per request, for network errors and busy servers.
const TRIES: u32 = 4;
/// Delay before the first retry; it doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Read timeout, which includes the time to upload a part.
const SILENCE_MAX: Duration = Duration::from_secs(300);

type Pairs = Vec<(String, String)>;

/// A client of one location.
pub(crate) struct Client<'a> {
    location: &'a Location,
    http: reqwest::Client,
    /// The Host header: the host, and the port unless it is the default.
    host: String,
}

/// A request before signing.
struct Call<'a> {
    method: Method,
    /// Key of the object; empty for the bucket.
    key: &'a str,
    query: Pairs,
    body: Bytes,
}

impl<'a> Client<'a> {
    pub(crate) fn new(location: &'a Location) -> Result<Self, Failure> {
        Self::of(location).map_err(failed("create the S3 client"))
    }

    fn of(location: &'a Location) -> Result<Self, Error> {
        // A provider that is already installed is kept.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = || {
            reqwest::Client::builder()
                .user_agent(concat!("isopod/", env!("CARGO_PKG_VERSION")))
                .http1_only()
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(SILENCE_MAX)
                // A signature is for one host and path.
                .redirect(reqwest::redirect::Policy::none())
        };
        let http = match &location.endpoint_ca {
            Some(bundle) => {
                let ca_certs = reqwest::Certificate::from_pem_bundle(bundle.pem().as_bytes())
                    .map_err(|_| Error::Flag("--s3-endpoint-ca contains no valid certificate"))?;
                builder().tls_certs_only(ca_certs).build()?
            }
            // reqwest fails on a host without CA certificates, even if it is to speak plain HTTP.
            None => builder().build().or_else(|_| builder().tls_certs_only([]).build())?,
        };
        let url = location.endpoint.parse::<http::Uri>().ok();
        let url = url.filter(|url| url.host().is_some()).ok_or(Error::Flag("--s3-endpoint has no host"))?;
        let name = url.host().unwrap_or_default();
        let name = match location.lookup {
            Lookup::Path => name.to_owned(),
            Lookup::Dns => format!("{}.{name}", location.bucket),
        };
        let default_port = if url.scheme_str() == Some("http") { 80 } else { 443 };
        let host = match url.port_u16() {
            Some(port) if port != default_port => format!("{name}:{port}"),
            _ => name,
        };
        Ok(Client { location, http, host })
    }

    /// Lists the objects directly in the folder.
    pub(crate) async fn list(&self) -> Result<Vec<ListedFile>, Failure> {
        self.pages().await.map_err(failed("list the bucket"))
    }

    async fn pages(&self) -> Result<Vec<ListedFile>, Error> {
        let prefix = self.location.key("");
        let mut found = Vec::new();
        let mut next: Option<String> = None;
        loop {
            let mut query = pairs(&[("list-type", "2"), ("prefix", &prefix), ("delimiter", "/")]);
            if let Some(token) = &next {
                query.push(("continuation-token".into(), token.clone()));
            }
            let page = self.request_text(Method::GET, "", query, Bytes::new()).await?;
            for object in xml::elements(&page, "Contents") {
                let text = |name| xml::text(object, name).unwrap_or_default();
                let key = text("Key");
                if let Some(file) = key.strip_prefix(&prefix).filter(|file| !file.is_empty()) {
                    let time = text("LastModified").parse().unwrap_or_default();
                    let bytes = text("Size").parse().unwrap_or_default();
                    found.push(ListedFile { file: file.to_owned(), bytes, time });
                }
            }
            let more = xml::text(&page, "IsTruncated").as_deref() == Some("true");
            let token = xml::text(&page, "NextContinuationToken").filter(|token| !token.is_empty());
            match (more, token) {
                (false, _) => return Ok(found),
                (true, Some(token)) if next.as_ref() != Some(&token) => next = Some(token),
                (true, _) => {
                    return Err(Error::InvalidResponse(
                        "the truncated listing has no new continuation token",
                    ));
                }
            }
        }
    }

    /// Stores a local file; once this returns, the object is there with the file's size.
    pub(crate) async fn put(&self, from: &Path, file: &str) -> Result<(), Failure> {
        let key = self.location.key(file);
        self.store(from, &key).await.map_err(failed(format!("store {key}")))
    }

    async fn store(&self, from: &Path, key: &str) -> Result<(), Error> {
        let mut source = tokio::fs::File::open(from).await.map_err(unread)?;
        let size = source.metadata().await.map_err(unread)?.len();
        let first = piece(&mut source).await?;
        if first.len() as u64 == size {
            self.request_text(Method::PUT, key, Vec::new(), first).await?;
        } else {
            self.put_in_parts(key, first, &mut source, size).await?;
        }
        match self.size(key).await? {
            Some(found) if found == size => Ok(()),
            found => Err(Error::Size { found, sent: size }),
        }
    }

    async fn put_in_parts(
        &self,
        key: &str,
        first: Bytes,
        source: &mut tokio::fs::File,
        size: u64,
    ) -> Result<(), Error> {
        let begun = self.request_text(Method::POST, key, pairs(&[("uploads", "")]), Bytes::new()).await?;
        let upload =
            xml::text(&begun, "UploadId").ok_or(Error::InvalidResponse("the response has no UploadId"))?;
        let stored = self.parts(key, &upload, first, source).await;
        let ended = match stored {
            Ok(list) => {
                let ended =
                    self.request_text(Method::POST, key, pairs(&[("uploadId", &upload)]), list.into()).await;
                // The response to an earlier attempt may have been lost, and an error may come with status 200.
                match ended.and_then(|answer| refuse_error(&answer)) {
                    Err(_) if self.size(key).await.is_ok_and(|found| found == Some(size)) => Ok(()),
                    ended => ended,
                }
            }
            Err(error) => Err(error),
        };
        if ended.is_err() {
            // Abort the upload, since its parts are billed until then; report the original error.
            let _ =
                self.request_text(Method::DELETE, key, pairs(&[("uploadId", &upload)]), Bytes::new()).await;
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
        let mut list = String::from("<CompleteMultipartUpload>");
        let (mut part, mut number) = (first, 1);
        while !part.is_empty() {
            let query = pairs(&[("partNumber", &number.to_string()), ("uploadId", upload)]);
            let call = Call { method: Method::PUT, key, query, body: part };
            let answer =
                self.send(call).await.map_err(|source| Error::Part { number, source: Box::new(source) })?;
            let tag = answer.headers().get("etag").and_then(|tag| tag.to_str().ok());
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
        let call = Call { method: Method::GET, key, query: Vec::new(), body: Bytes::new() };
        let mut answer = self.send(call).await?;
        while let Some(piece) = answer.chunk().await? {
            to.write_all(&piece)
                .await
                .map_err(|error| Error::File("failed to write the downloaded snapshot", error))?;
        }
        Ok(())
    }

    /// Deletes an object; a missing one is not an error.
    pub(crate) async fn delete(&self, file: &str) -> Result<(), Failure> {
        let key = self.location.key(file);
        let deleted = self.request_text(Method::DELETE, &key, Vec::new(), Bytes::new()).await;
        deleted.map(drop).map_err(failed(format!("delete {key}")))
    }

    async fn size(&self, key: &str) -> Result<Option<u64>, Error> {
        let call = Call { method: Method::HEAD, key, query: Vec::new(), body: Bytes::new() };
        let answer = self.send(call).await?;
        let length = answer.headers().get("content-length").and_then(|length| length.to_str().ok());
        Ok(length.and_then(|length| length.parse().ok()))
    }

    /// Sends a request and returns the response body as text.
    async fn request_text(
        &self,
        method: Method,
        key: &str,
        query: Pairs,
        body: Bytes,
    ) -> Result<String, Error> {
        read(self.send(Call { method, key, query, body }).await?).await
    }

    /// Sends a request, retrying transient failures. An error status is returned as an error.
    async fn send(&self, call: Call<'_>) -> Result<Response, Error> {
        let mut backoff = Backoff::new(RETRY_DELAY, Duration::MAX);
        for attempt in 1.. {
            let outcome = self.once(&call).await;
            let (error, transient) = match outcome {
                Ok(answer) if answer.status().is_success() => return Ok(answer),
                Ok(answer) => {
                    let status = answer.status();
                    let transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
                    (explain(status, &read(answer).await.unwrap_or_default()), transient)
                }
                Err(error) => (error.into(), true),
            };
            if !transient || attempt >= TRIES {
                return Err(error);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        unreachable!("the last try returns")
    }

    async fn once(&self, call: &Call<'_>) -> Result<Response, reqwest::Error> {
        let mut path = String::from("/");
        if self.location.lookup == Lookup::Path {
            path.push_str(&self.location.bucket);
            path.push('/');
        }
        path.push_str(&encode_path(call.key));
        let scheme = if self.location.endpoint.starts_with("http://") { "http" } else { "https" };
        let mut url = format!("{scheme}://{}{path}", self.host);
        if !call.query.is_empty() {
            url.push('?');
            url.push_str(&query(&call.query));
        }
        let mut headers = vec![("host".into(), self.host.clone())];
        if call.method == Method::PUT {
            headers.push(("content-md5".into(), sign::content_md5(&call.body)));
        }
        let request = sign::Request {
            method: call.method.as_str(),
            path: &path,
            query: &call.query,
            headers,
            body_hash: &hash(&call.body),
        };
        let Location { credentials, region, .. } = self.location;
        let mut builder = self.http.request(call.method.clone(), url);
        for (name, value) in sign::sign(request, credentials, region, SystemClock.now()) {
            builder = builder.header(name, value);
        }
        builder.body(call.body.clone()).send().await
    }
}

fn pairs(pairs: &[(&str, &str)]) -> Pairs {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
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

async fn read(mut answer: Response) -> Result<String, Error> {
    let mut text = Vec::new();
    while let Some(piece) = answer.chunk().await? {
        if text.len() + piece.len() > ANSWER_BYTES_MAX {
            return Err(Error::InvalidResponse("the response is too large"));
        }
        text.extend_from_slice(&piece);
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// A failure may come with status 200.
fn refuse_error(answer: &str) -> Result<(), Error> {
    xml::elements(answer, "Error").first().map_or(Ok(()), |error| Err(explain(StatusCode::OK, error)))
}
