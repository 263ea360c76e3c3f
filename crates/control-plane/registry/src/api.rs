//! The endpoints of the distribution API.

use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, LINK, LOCATION, RANGE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::response::Builder;
use http::{HeaderName, Method, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use isopod_http_connection::mounted::{Body, Handler, full, streamed};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use crate::access::{Caller, Verb};
use crate::error::Error;
use crate::names::{Digest, Reference, Repository};
use crate::store::Record;
use crate::uploads::{SILENCE_MAX, Upload};
use crate::{NODE_PREFIX, Registry, manifest};

const DIGEST: &str = "docker-content-digest";
const CHUNK_BYTES: usize = 128 << 10;
/// A page of referrers, which clients limit as they limit a manifest.
const REFERRERS_BYTES_MAX: usize = manifest::BYTES_MAX / 2;

type Outcome = Result<Response<Body>, Error>;

/// Every response has these headers.
fn status(status: StatusCode) -> Builder {
    let response = Response::builder().status(status).header("x-content-type-options", "nosniff");
    response.header("docker-distribution-api-version", "registry/2.0")
}

fn finish(response: Builder, body: Body) -> Outcome {
    Ok(response.body(body).map_err(io::Error::other)?)
}

fn empty(response: Builder) -> Outcome {
    finish(response, Body::default())
}

/// It states its length, also for HEAD.
fn document(response: Builder, kind: &str, bytes: Vec<u8>) -> Outcome {
    finish(response.header(CONTENT_TYPE, kind).header(CONTENT_LENGTH, bytes.len()), full(bytes))
}

fn json(response: Builder, value: &serde_json::Value) -> Outcome {
    document(response, "application/json", value.to_string().into())
}

impl Handler for Registry {
    fn respond(self: Arc<Self>, request: Parts) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let path = request.uri.path().strip_prefix(NODE_PREFIX).unwrap_or_default();
            respond(&self, Ok(Caller::Reader), path, &request, Body::default()).await
        })
    }
}

/// Responds to a request for `path`, which starts with `/v2`.
pub(crate) async fn respond(
    registry: &Arc<Registry>,
    caller: Result<Caller<'_>, Error>,
    path: &str,
    head: &Parts,
    body: Body,
) -> Response<Body> {
    let outcome = async { Request { registry, caller: caller?, head }.route(path, body).await };
    let mut response = outcome.await.unwrap_or_else(|error| {
        let (code, name) = error.code();
        let response = match error {
            Error::Unauthorized => status(code).header(WWW_AUTHENTICATE, "Basic realm=\"isopod\""),
            Error::Storage(ref error) => {
                tracing::warn!(path, %error, "failed to access the registry's storage");
                status(code)
            }
            _ => status(code),
        };
        json(response, &json!({"errors": [{"code": name, "message": error.to_string()}]})).unwrap_or_default()
    });
    if head.method == Method::HEAD {
        *response.body_mut() = Body::default();
    }
    response
}

struct Request<'a> {
    registry: &'a Arc<Registry>,
    caller: Caller<'a>,
    head: &'a Parts,
}

impl Request<'_> {
    fn query(&self, name: &str) -> Option<String> {
        let mut pairs = url::form_urlencoded::parse(self.head.uri.query()?.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    fn header(&self, name: HeaderName) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Runs work that blocks.
    async fn store<T: Send + 'static>(
        &self,
        repository: &Repository,
        work: impl FnOnce(&Registry, &Repository) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (registry, repository) = (self.registry.clone(), repository.clone());
        tokio::task::spawn_blocking(move || work(&registry, &repository)).await.map_err(io::Error::other)?
    }

    async fn route(&self, path: &str, body: Body) -> Outcome {
        let method = if self.head.method == Method::HEAD { "GET" } else { self.head.method.as_str() };
        let (name, kind, last) = match (method, path) {
            ("GET", "/v2" | "/v2/") => return json(status(StatusCode::OK), &json!({})),
            ("GET", "/v2/_catalog") => return self.catalog().await,
            _ => split(path).ok_or(Error::Path)?,
        };
        let repository = &Repository::parse(name)?;
        let verb = match method {
            _ if kind == "uploads" => Verb::Push,
            "GET" => Verb::Pull,
            "DELETE" => Verb::Delete,
            _ => Verb::Push,
        };
        self.caller.require(verb, Some(repository)).await?;
        let digest = || Digest::try_from(last.to_owned());
        match (kind, method) {
            ("blobs", "GET") => self.blob(repository, digest()?).await,
            ("blobs", "DELETE") => {
                let digest = digest()?;
                self.store(repository, move |store, name| store.remove_blob(name, &digest)).await?;
                empty(status(StatusCode::ACCEPTED))
            }
            ("uploads", "POST") if last.is_empty() => self.begin_upload(repository, body).await,
            ("uploads", "GET" | "PATCH" | "PUT" | "DELETE") => {
                self.continue_upload(repository, last, method, body).await
            }
            ("manifests", "GET") => {
                let reference = Reference::parse(last)
                    .map_err(|error| if last.contains(':') { error } else { Error::ManifestUnknown })?;
                let (digest, kind, bytes) =
                    self.store(repository, move |store, name| store.manifest(name, &reference)).await?;
                document(status(StatusCode::OK).header(DIGEST, digest.to_string()), &kind, bytes)
            }
            ("manifests", "PUT") => self.put_manifest(repository, Reference::parse(last)?, body).await,
            ("manifests", "DELETE") => {
                let reference = Reference::parse(last)?;
                self.store(repository, move |store, name| store.remove_manifest(name, &reference)).await?;
                empty(status(StatusCode::ACCEPTED))
            }
            ("tags", "GET") if last == "list" => {
                let tags = |store: &Registry, name: &Repository| {
                    store.read(name, |record| record.tags.into_keys().collect())?.ok_or(Error::NameUnknown)
                };
                let (response, tags) = self.page(self.store(repository, tags).await?);
                json(response, &json!({"name": name, "tags": tags}))
            }
            ("referrers", "GET") => self.referrers(repository, digest()?).await,
            _ => Err(Error::Method),
        }
    }

    /// The part of sorted names that `last` and `n` select, with a link to the next.
    fn page(&self, mut names: Vec<String>) -> (Builder, Vec<String>) {
        let (mut response, last) = (status(StatusCode::OK), self.query("last").unwrap_or_default());
        names.retain(|name| *name > last);
        if let Some(count) = self.query("n").and_then(|n| n.parse().ok()).filter(|count| *count < names.len())
        {
            names.truncate(count);
            if let Some(last) = names.last() {
                response = response
                    .header(LINK, format!("<{}?n={count}&last={last}>; rel=\"next\"", self.head.uri.path()));
            }
        }
        (response, names)
    }

    async fn catalog(&self) -> Outcome {
        self.caller.require(Verb::List, None).await?;
        let registry = self.registry.clone();
        let all = tokio::task::spawn_blocking(move || registry.repositories())
            .await
            .map_err(io::Error::other)??;
        let mut names: Vec<String> = all.iter().map(Repository::to_string).collect();
        names.sort();
        let (response, names) = self.page(names);
        json(response, &json!({"repositories": names}))
    }

    async fn referrers(&self, repository: &Repository, subject: Digest) -> Outcome {
        let (wanted, last) = (self.query("artifactType"), self.query("last").unwrap_or_default());
        let kind = wanted.clone();
        let page = move |record: Record| {
            let (mut manifests, mut bytes) = (Vec::new(), 0);
            for (digest, manifest) in record.manifests {
                if manifest.subject.as_ref() == Some(&subject)
                    && (kind.is_none() || kind == manifest.descriptor.artifact_type)
                    && digest.to_string() > last
                {
                    if bytes >= REFERRERS_BYTES_MAX {
                        return (manifests, true);
                    }
                    bytes += manifest.descriptor.bytes() + digest.to_string().len();
                    manifests.push(manifest::Referrer { digest, descriptor: manifest.descriptor });
                }
            }
            (manifests, false)
        };
        let (manifests, has_more) =
            self.store(repository, |store, name| Ok(store.read(name, page)?.unwrap_or_default())).await?;
        let (mut response, mut filter) = (status(StatusCode::OK), String::new());
        if let Some(wanted) = wanted {
            response = response.header("oci-filters-applied", "artifactType");
            filter = format!("&artifactType={}", isopod_api::names::url_encode(&wanted));
        }
        if let Some(last) = manifests.last().filter(|_| has_more) {
            let path = self.head.uri.path();
            response = response.header(LINK, format!("<{path}?last={}{filter}>; rel=\"next\"", last.digest));
        }
        let index = json!({"schemaVersion": 2, "mediaType": manifest::INDEX, "manifests": manifests});
        document(response, manifest::INDEX, index.to_string().into())
    }

    async fn blob(&self, repository: &Repository, digest: Digest) -> Outcome {
        let response =
            status(StatusCode::OK).header(DIGEST, digest.to_string()).header(ACCEPT_RANGES, "bytes");
        // A pull verifies what it receives.
        let open = if self.head.method == Method::HEAD { Registry::intact_blob } else { Registry::blob };
        let mut file = self.store(repository, move |store, name| open(store, name, &digest)).await?;
        let size = isopod_files::blocking::run(|| file.metadata())?.len();
        let (response, Range { start, end }) =
            match self.header(RANGE).and_then(|text| byte_range(text, size)) {
                None => (response, 0..size),
                Some(range) if range.is_empty() => return Err(Error::Range),
                Some(range) => {
                    let text = format!("bytes {}-{}/{size}", range.start, range.end - 1);
                    (response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, text), range)
                }
            };
        file.seek(SeekFrom::Start(start))?;
        let chunks =
            ReaderStream::with_capacity(tokio::fs::File::from_std(file).take(end - start), CHUNK_BYTES);
        finish(
            response.header(CONTENT_TYPE, "application/octet-stream").header(CONTENT_LENGTH, end - start),
            streamed(chunks),
        )
    }

    /// What the repository's namespace has stored, if it gets only a share of the disk. Without tokens there are no tenants.
    async fn held(&self, repository: &Repository) -> Result<Option<u64>, Error> {
        if !matches!(self.caller, Caller::User(..)) || repository.namespace().is_empty() {
            return Ok(None);
        }
        self.store(repository, |store, name| Ok(Some(store.held_by(name)?))).await
    }

    /// Tells the cluster the tag's next build. If that fails, only a tag that is new may be pushed, since nodes would take
    /// the former build of another for current.
    async fn record_tag(&self, repository: &Repository, tag: &str, digest: &Digest) -> Result<(), Error> {
        let Err(error) = self.registry.tags.record(repository, tag, digest).await else { return Ok(()) };
        let tag = tag.to_owned();
        let read = move |store: &Registry, name: &Repository| {
            Ok(store.read(name, |mut record| record.tags.remove(&tag))?)
        };
        let former = self.store(repository, read).await?.flatten();
        if former.is_some_and(|former| former != *digest) { Err(error) } else { Ok(()) }
    }

    async fn put_manifest(&self, repository: &Repository, reference: Reference, body: Body) -> Outcome {
        let _share = self.registry.manifests.take(repository.namespace()).ok_or(Error::TooManyUploads)?;
        let read = tokio::time::timeout(SILENCE_MAX, read_limited(body)).await;
        let bytes = read.unwrap_or(Err(Error::ManifestInvalid("it did not arrive in time".to_owned())))?;
        let (kind, held) = (self.header(CONTENT_TYPE).map(str::to_owned), self.held(repository).await?);
        let mut writing = None;
        if let Reference::Tag(tag) = &reference {
            writing = Some(self.registry.tags.writing.lock().await);
            self.record_tag(repository, tag, &Digest::of(&bytes[..], None)?).await?;
        }
        let add = move |store: &Registry, name: &Repository| {
            store.require_room(held, bytes.len() as u64)?;
            store.add_manifest(name, &reference, kind.as_deref(), &bytes)
        };
        let added = self.store(repository, add).await;
        if writing.take().is_some() && added.is_err() {
            self.registry.tags.outdated.notify_one();
        }
        let (digest, subject) = added?;
        let response = created(repository, "manifests", &digest);
        empty(
            subject
                .iter()
                .fold(response, |response, subject| response.header("oci-subject", subject.to_string())),
        )
    }

    async fn begin_upload(&self, repository: &Repository, body: Body) -> Outcome {
        let from = self.query("from").and_then(|from| Repository::parse(&from).ok());
        // A mount that is not possible, or not allowed, becomes an upload.
        if let Some((digest, from)) =
            self.query("mount").and_then(|text| Digest::try_from(text).ok()).zip(from)
            && self.caller.require(Verb::Pull, Some(&from)).await.is_ok()
        {
            let response = created(repository, "blobs", &digest);
            if self.store(repository, move |store, name| store.mount(name, &digest, &from)).await.is_ok() {
                return empty(response);
            }
        }
        let digest = self.query("digest").map(Digest::try_from).transpose()?;
        let upload = self.store(repository, Registry::begin_upload).await?;
        match digest {
            Some(digest) => self.finish_upload(repository, upload, digest, body).await,
            None => empty(progress(StatusCode::ACCEPTED, repository, &upload)),
        }
    }

    async fn continue_upload(&self, repository: &Repository, id: &str, method: &str, body: Body) -> Outcome {
        let id = id.parse().map_err(|_| Error::UploadUnknown)?;
        let mut upload = self.store(repository, move |store, name| store.upload(name, id)).await?;
        if let Some(range) = self.header(CONTENT_RANGE)
            && range.trim_start_matches("bytes ").split('-').next().and_then(|start| start.parse().ok())
                != Some(upload.length)
        {
            return Err(Error::Range);
        }
        match method {
            "PUT" => {
                self.finish_upload(
                    repository,
                    upload,
                    self.query("digest").unwrap_or_default().try_into()?,
                    body,
                )
                .await
            }
            "PATCH" => {
                upload.append(body, self.registry, self.held(repository).await?).await?;
                empty(progress(StatusCode::ACCEPTED, repository, &upload))
            }
            "DELETE" => {
                upload.discard();
                empty(status(StatusCode::NO_CONTENT))
            }
            _ => empty(progress(StatusCode::NO_CONTENT, repository, &upload)),
        }
    }

    async fn finish_upload(
        &self,
        repository: &Repository,
        mut upload: Upload,
        digest: Digest,
        body: Body,
    ) -> Outcome {
        upload.append(body, self.registry, self.held(repository).await?).await?;
        let response = created(repository, "blobs", &digest);
        self.store(repository, move |store, name| store.finish_upload(name, &upload, &digest)).await?;
        empty(response)
    }
}

fn read_limited(body: Body) -> BoxFuture<'static, Result<bytes::Bytes, Error>> {
    let collected = Limited::new(body, manifest::BYTES_MAX).collect();
    Box::pin(futures::FutureExt::map(collected, |collected| match collected {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge(manifest::BYTES_MAX as u64)),
        Err(error) => Err(Error::ManifestInvalid(error.to_string())),
    }))
}

fn created(repository: &Repository, kind: &str, digest: &Digest) -> Builder {
    status(StatusCode::CREATED)
        .header(LOCATION, format!("/v2/{repository}/{kind}/{digest}"))
        .header(DIGEST, digest.to_string())
}

fn progress(code: StatusCode, repository: &Repository, upload: &Upload) -> Builder {
    status(code)
        .header(LOCATION, format!("/v2/{repository}/blobs/uploads/{}", upload.id))
        .header(RANGE, format!("0-{}", upload.length.saturating_sub(1)))
        .header("docker-upload-uuid", upload.id.to_string())
}

/// The repository, the kind of endpoint, and what follows it. A repository's name may have the same words.
fn split(path: &str) -> Option<(&str, &str, &str)> {
    let path = path.strip_prefix("/v2/")?;
    if let Some(name) = path.strip_suffix("/blobs/uploads") {
        return Some((name, "uploads", ""));
    }
    let (rest, last) = path.rsplit_once('/')?;
    match rest.rsplit_once('/')? {
        (name, "uploads") => Some((name.strip_suffix("/blobs")?, "uploads", last)),
        (name, kind) => Some((name, kind, last)),
    }
}

/// The bytes that a `Range` header selects, which may be none. `None` for a header that is ignored.
fn byte_range(text: &str, size: u64) -> Option<Range<u64>> {
    Some(match text.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => size.saturating_sub(length.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)),
    })
}
