//! Signs and sends one S3 request, with its redirects and retries.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http::header::{CONTENT_TYPE, HeaderMap, RANGE};
use isopod_backoff::Exponential;
use isopod_client::{Clock, SystemClock};
use isopod_http_connection::client::{Request, Response, Url, decoded};

use super::error::explain;
use super::route::{Route, Target, redirect};
use super::{Client, Error, sign, xml};

/// Maximum size of a response other than an object; a listing of 1,000 objects is about 0.5 MB.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Attempts per request, for network errors and busy servers.
const TRIES: u32 = 4;
/// The delays between attempts.
const BACKOFF: Exponential = Exponential::new(Duration::from_millis(500), Duration::from_secs(20));
/// Limit on the redirects and corrections of one attempt.
const HOPS_MAX: usize = 10;

/// A request before signing.
pub(super) struct Call<'a> {
    pub(super) method: Method,
    pub(super) target: Target<'a>,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) body: Bytes,
    /// The first byte that is wanted of an object.
    pub(super) from: u64,
    /// The first byte after those.
    pub(super) until: Option<u64>,
    /// The key of the object that a PUT copies.
    pub(super) source: Option<&'a str>,
}

impl<'a> Call<'a> {
    pub(super) fn new(method: Method, key: &'a str, query: &'a [(&'a str, &'a str)]) -> Self {
        Self {
            method,
            target: Target::Object(key),
            query,
            body: Bytes::new(),
            from: 0,
            until: None,
            source: None,
        }
    }

    pub(super) fn listing(target: Target<'a>, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { target, ..Self::new(Method::GET, "", query) }
    }
}

/// Counts the failed attempts of a request.
pub(super) struct Retries {
    failures: u32,
    second: Duration,
}

impl Retries {
    pub(super) fn new(client: &Client) -> Self {
        Self { failures: 0, second: client.second }
    }

    /// Waits until the next attempt, or returns the error if there is none.
    pub(super) async fn wait(&mut self, error: Error) -> Result<(), Error> {
        self.failures += 1;
        if !error.is_transient() || self.failures >= TRIES {
            return Err(error);
        }
        tokio::time::sleep(self.second.mul_f64(BACKOFF.delay(self.failures - 1).as_secs_f64())).await;
        Ok(())
    }
}

impl Client {
    /// Sends a request, retrying transient failures, and returns the headers and text of a successful response.
    pub(super) async fn exchange(&self, call: &Call<'_>) -> Result<(HeaderMap, String), Error> {
        let mut retries = Retries::new(self);
        loop {
            match self.attempt(call).await {
                Ok(answer) => return Ok(answer),
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    /// One attempt of an [`exchange`](Self::exchange).
    pub(super) async fn attempt(&self, call: &Call<'_>) -> Result<(HeaderMap, String), Error> {
        let mut answer = self.send(call).await?;
        let text = read(&mut answer).await?;
        // A failure may come with status 200.
        if let Some(error) = xml::elements(&text, "Error").first() {
            return Err(explain(answer.status, error));
        }
        // Neither a proxy's page nor the beginning of a listing is an empty listing.
        let has = |name| !xml::elements(&text, name).is_empty();
        let is_listing = has("ListBucketResult") || !text.contains("ListBucketResult") && has("Contents");
        if !matches!(call.target, Target::Object(_)) && !is_listing {
            return Err(Error::NotS3(answer.status));
        }
        Ok((answer.headers, text))
    }

    /// Makes one attempt. An error status is returned as an error.
    pub(super) async fn send(&self, call: &Call<'_>) -> Result<Response, Error> {
        let mut redirected: Option<(Url, bool)> = None;
        for _ in 0..HOPS_MAX {
            let route = self.route.lock().clone();
            let mut own = route.url(&self.location, call.target)?;
            let query: Vec<_> =
                call.query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            own.set_query(Some(sign::query(&query).as_str()).filter(|query| !query.is_empty()));
            let (url, is_signed) = redirected.take().unwrap_or_else(|| (own.clone(), true));
            let mut answer = self.once(call, &url, is_signed.then_some(&route)).await?;
            let status = answer.status;
            if status.is_success() {
                return Ok(answer);
            }
            let text = read(&mut answer).await.unwrap_or_default();
            let corrected =
                route.corrected(status, &answer.headers, &text, SystemClock.now()).filter(|_| is_signed);
            redirected = redirect(&call.method, (&own, &url), status, &answer.headers);
            match corrected {
                Some(route) => *self.route.lock() = route,
                None if redirected.is_some() => {}
                None => return Err(explain(status, &text)),
            }
        }
        Err(Error::InvalidResponse("too many redirects"))
    }

    /// Sends the request to `url`, signed if there is a route.
    async fn once(&self, call: &Call<'_>, url: &Url, route: Option<&Route>) -> Result<Response, Error> {
        let name = url.host_str().unwrap_or_default();
        let host = url.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        let mut headers = vec![("host".to_owned(), host)];
        if let Some(key) = call.source {
            headers.push((
                "x-amz-copy-source".into(),
                sign::encode_path(&format!("/{}/{key}", self.location.bucket)),
            ));
        } else if call.method == Method::PUT {
            headers.push(("content-md5".into(), sign::content_md5(&call.body)));
        }
        if !call.body.is_empty() {
            let kind =
                if call.method == Method::POST { "application/xml" } else { "application/octet-stream" };
            headers.push((CONTENT_TYPE.to_string(), kind.into()));
        }
        if let Some(route) = route {
            let credentials = self.credentials().await?;
            let query: Vec<(String, String)> = url.query_pairs().into_owned().collect();
            let (method, body_hash) = (call.method.as_str(), sign::hash(&call.body));
            let request =
                sign::Request { method, path: url.path(), query: &query, headers, body_hash: &body_hash };
            let now = SystemClock.now();
            let now = now.checked_add(route.skew).unwrap_or(now);
            headers = sign::sign(request, &credentials, &route.region, now);
        }
        let mut request =
            Request { body: call.body.clone(), ..Request::new(call.method.clone(), url.clone()) };
        for (name, value) in headers {
            request = request.header(name.parse().expect("the names are constants"), &value)?;
        }
        if call.from > 0 || call.until.is_some() {
            let last = call.until.map(|until| until.saturating_sub(1).to_string()).unwrap_or_default();
            request = request.header(RANGE, &format!("bytes={}-{last}", call.from))?;
        }
        Ok(self.http.send(request).await?)
    }
}

async fn read(answer: &mut Response) -> Result<String, Error> {
    let mut text = Vec::new();
    while let Some(piece) = answer.chunk().await? {
        if text.len() + piece.len() > ANSWER_BYTES_MAX {
            return Err(Error::InvalidResponse("the response is too large"));
        }
        text.extend_from_slice(&piece);
    }
    let text = decoded(&answer.headers, text.into(), ANSWER_BYTES_MAX)
        .map_err(|_| Error::InvalidResponse("the response cannot be decompressed"))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
