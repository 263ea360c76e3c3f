//! A minimal in-memory S3 bucket for tests. It verifies the signature of every request from the bytes received, with an
//! independent implementation.

mod faults;

pub use faults::Objects;

use crate::Host;
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use faults::{Fault, Script};
use md5::Md5;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Its name.
pub const BUCKET: &str = "test-bucket";
/// The access key ID.
pub const ACCESS_KEY: &str = "AKIATEST";
/// The secret access key.
pub const SECRET_KEY: &str = "secret/of+the=test";
/// The bucket's region.
pub const REGION: &str = "test-1";
/// Where it gives its keys to any web identity, as STS does.
pub const STS_PATH: &str = "/sts";
/// Objects of a page of the listing: few, so that there are several pages.
const PAGE: usize = 2;

/// The bucket's contents and injected faults.
#[derive(Default)]
pub struct State {
    /// Content by key.
    pub objects: Objects,
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    /// Parts that were received.
    pub parts: usize,
    /// Requests to answer with 503 before all is well again.
    pub busy: usize,
    /// Whether all requests are denied.
    pub closed: bool,
    /// Whether Object Lock is enabled, which requires a checksum on uploads.
    pub locked: bool,
    /// The objects of a page of the listing, if not two.
    pub page: Option<usize>,
    /// The objects whose path has this text are changed on their way to the client.
    pub garbled: Option<String>,
    script: Option<Script>,
}

/// The bucket. It ends with the process.
#[derive(Clone, Default)]
pub struct Bucket(Arc<Mutex<State>>);

struct Request {
    method: String,
    path: String,
    query: String,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Bucket {
    /// Serves on port 9000 of a host's loopback.
    pub fn serve(host: &Host) -> Result<Self> {
        Ok(Self::on(host.listen("127.0.0.1:9000")?))
    }

    /// Serves whoever connects.
    #[must_use]
    pub fn on(listener: TcpListener) -> Self {
        let bucket = Bucket::default();
        let served = bucket.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let served = served.clone();
                std::thread::spawn(move || served.connection(stream));
            }
        });
        bucket
    }

    /// The flags that point isopod at a bucket served on a host.
    #[must_use]
    pub fn flags() -> [String; 9] {
        [
            "--s3",
            "--s3-insecure",
            "--s3-endpoint=http://127.0.0.1:9000",
            "--s3-bucket",
            BUCKET,
            "--s3-region",
            REGION,
            "--s3-folder",
            "clusters/number one",
        ]
        .map(str::to_owned)
    }

    /// Locks the state for inspection or modification.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connection(&self, stream: TcpStream) -> Result<()> {
        let mut to = stream.try_clone()?;
        let mut from = BufReader::new(stream);
        while let Some(request) = read(&mut from)? {
            let name = match parameters(&request).get("prefix") {
                Some(prefix) => format!("LIST {prefix}"),
                None => format!("{} {}?{}", request.method, request.path, request.query),
            };
            let fault = self.state().script.as_mut().and_then(|script| script.fault(name));
            let page = |status| (status, String::new(), b"<html><h1>nginx</h1></html>".to_vec());
            let (status, headers, mut body) = match fault {
                Some(Fault::Cut) => break,
                Some(Fault::Forbidden) => failure(403, "AccessDenied", "no"),
                Some(Fault::NoSuchKey) => failure(404, "NoSuchKey", "no"),
                Some(Fault::NoRoute) => page(404),
                Some(Fault::WelcomePage) => page(200),
                Some(Fault::Busy) => failure(503, "SlowDown", "later"),
                _ => self.answer(&request, fault == Some(Fault::StaleListing)),
            };
            if request.method == "GET"
                && self.state().garbled.as_ref().is_some_and(|text| request.path.contains(text))
            {
                body.iter_mut().for_each(|byte| *byte ^= 1);
            }
            let has_length = headers.contains("content-length");
            let length =
                if has_length { String::new() } else { format!("content-length: {}\r\n", body.len()) };
            if request.method == "HEAD" {
                body.clear();
            }
            let response =
                [format!("HTTP/1.1 {status} -\r\n{length}{headers}\r\n").as_bytes(), &body].concat();
            if fault == Some(Fault::LostResponse) {
                return Ok(to.write_all(&response[..response.len() - body.len() / 2 - 4])?);
            }
            to.write_all(&response)?;
        }
        Ok(())
    }

    fn answer(&self, request: &Request, is_stale: bool) -> (u16, String, Vec<u8>) {
        if request.path == STS_PATH {
            let keys = format!(
                "<AccessKeyId>{ACCESS_KEY}</AccessKeyId><SecretAccessKey>{SECRET_KEY}</SecretAccessKey>"
            );
            return (200, String::new(), keys.into_bytes());
        }
        if let Err(error) = check(request) {
            return failure(403, "SignatureDoesNotMatch", &format!("{error:#}"));
        }
        let mut state = self.state();
        if state.closed {
            return failure(403, "AccessDenied", "closed &amp; locked");
        }
        if state.busy > 0 {
            state.busy -= 1;
            return failure(503, "SlowDown", "later");
        }
        if state.locked && request.method == "PUT" {
            let sent = request.headers.get("content-md5");
            match sent.map(|sum| *sum == BASE64.encode(Md5::digest(&request.body))) {
                None => return failure(400, "InvalidRequest", "Content-MD5 is required with Object Lock"),
                Some(false) => return failure(400, "BadDigest", "the body is another one"),
                Some(true) => {}
            }
        }
        let query = parameters(request);
        let Some(key) = decode(&request.path).strip_prefix(&format!("/{BUCKET}/")).map(str::to_owned) else {
            return failure(404, "NoSuchBucket", "no");
        };
        let upload = query.get("uploadId").cloned().unwrap_or_default();
        match (request.method.as_str(), query.contains_key("uploadId")) {
            ("GET", _) if key.is_empty() => {
                let earlier = state.script.as_ref().filter(|_| is_stale).map(|script| &script.earlier);
                let listing = list(earlier.unwrap_or(&state.objects), state.page.unwrap_or(PAGE), &query);
                (200, String::new(), listing.into_bytes())
            }
            ("GET", _) => match state.objects.get(&key) {
                Some(object) => match request.headers.get("range").and_then(|range| bounds(range)) {
                    Some((first, last)) => {
                        (206, String::new(), object.iter().take(last + 1).skip(first).copied().collect())
                    }
                    None => (200, String::new(), object.clone()),
                },
                None => failure(404, "NoSuchKey", "no"),
            },
            ("HEAD", _) => match state.objects.get(&key) {
                Some(object) => (200, format!("content-length: {}\r\n", object.len()), Vec::new()),
                None => (404, "content-length: 0\r\n".into(), Vec::new()),
            },
            ("PUT", true) => {
                let number = query.get("partNumber").and_then(|n| n.parse().ok()).unwrap_or_default();
                let Some(parts) = state.uploads.get_mut(&upload) else {
                    return failure(404, "NoSuchUpload", "no");
                };
                parts.insert(number, request.body.clone());
                state.parts += 1;
                (200, format!("ETag: \"tag<{number}>\"\r\n"), Vec::new())
            }
            ("PUT", false) if request.headers.contains_key("x-amz-copy-source") => {
                let source = request.headers["x-amz-copy-source"].replace("%20", " ");
                let found =
                    source.strip_prefix(&format!("/{BUCKET}/")).and_then(|from| state.objects.get(from));
                let Some(content) = found.cloned() else { return failure(404, "NoSuchKey", "no") };
                state.objects.insert(key, content);
                (200, String::new(), b"<CopyObjectResult></CopyObjectResult>".to_vec())
            }
            ("PUT", false) => {
                state.objects.insert(key, request.body.clone());
                (200, String::new(), Vec::new())
            }
            ("POST", false) if query.contains_key("uploads") => {
                let id = format!("upload/{}+", state.uploads.len());
                state.uploads.insert(id.clone(), BTreeMap::new());
                let text = format!("<R><UploadId>{id}</UploadId></R>");
                (200, String::new(), text.into_bytes())
            }
            ("POST", true) => {
                let Some(parts) = state.uploads.remove(&upload) else {
                    return failure(404, "NoSuchUpload", "no");
                };
                let text = String::from_utf8_lossy(&request.body).into_owned();
                let named = parts.keys().all(|n| {
                    text.contains(&format!(
                        "<PartNumber>{n}</PartNumber><ETag>&quot;tag&lt;{n}&gt;&quot;</ETag>"
                    ))
                });
                if !named {
                    return failure(400, "InvalidPart", "no");
                }
                state.objects.insert(key, parts.into_values().flatten().collect());
                (200, String::new(), b"<CompleteMultipartUploadResult/>".to_vec())
            }
            ("DELETE", _) => {
                state.uploads.remove(&upload);
                if upload.is_empty() {
                    state.objects.remove(&key);
                }
                (204, String::new(), Vec::new())
            }
            _ => failure(405, "MethodNotAllowed", "no"),
        }
    }
}

fn failure(status: u16, code: &str, message: &str) -> (u16, String, Vec<u8>) {
    let text = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, String::new(), text.into_bytes())
}

fn parameters(request: &Request) -> BTreeMap<String, String> {
    let pairs = request.query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

/// The first and the last byte of a range that has both.
fn bounds(range: &str) -> Option<(usize, usize)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    first.parse().ok().zip(last.parse().ok())
}

fn list(objects: &Objects, page: usize, query: &BTreeMap<String, String>) -> String {
    let prefix = query.get("prefix").cloned().unwrap_or_default();
    let after = query.get("continuation-token").map(|token| token.trim_start_matches("after&").to_owned());
    let mut found = objects.iter().filter(|(key, _)| key.starts_with(&prefix)).filter(|(key, _)| {
        !(query.contains_key("delimiter") && key[prefix.len()..].contains('/'))
            && after.as_ref().is_none_or(|after| *key > after)
    });
    let page: Vec<_> = found.by_ref().take(page).collect();
    let more = found.next().is_some();
    let contents: String = page
        .iter()
        .map(|(key, object)| {
            format!(
                "<Contents><Key>{}</Key><LastModified>2026-01-02T03:04:05.000Z</LastModified><Size>{}</Size></Contents>",
                key.replace('&', "&amp;"),
                object.len()
            )
        })
        .collect();
    let token = page.last().filter(|_| more).map_or_else(String::new, |(key, _)| {
        format!("<NextContinuationToken>after&amp;{key}</NextContinuationToken>")
    });
    format!("<ListBucketResult><IsTruncated>{more}</IsTruncated>{token}{contents}</ListBucketResult>")
}

fn read(from: &mut BufReader<TcpStream>) -> Result<Option<Request>> {
    let mut line = String::new();
    if from.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace();
    let method = words.next().context("a method")?.to_owned();
    let target = words.next().context("a target")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (path, query) = (path.to_owned(), query.to_owned());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        from.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let length: usize = headers.get("content-length").map_or(Ok(0), |length| length.parse())?;
    let mut body = vec![0; length];
    from.read_exact(&mut body)?;
    Ok(Some(Request { method, path, query, headers, body }))
}

fn decode(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let digits = after.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).filter(|_| first == b'%') {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// HMAC-SHA256 of RFC 2104.
fn hmac(key: &[u8], text: &[u8]) -> Vec<u8> {
    let mut block = [0; 64];
    block[..key.len()].copy_from_slice(key);
    let inner = Sha256::new().chain_update(block.map(|byte| byte ^ 0x36)).chain_update(text).finalize();
    Sha256::new().chain_update(block.map(|byte| byte ^ 0x5c)).chain_update(inner).finalize().to_vec()
}

/// Whether a request is signed with the key, for this bucket's region, now.
fn check(request: &Request) -> Result<()> {
    let header = |name: &str| request.headers.get(name).with_context(|| format!("no header {name}"));
    let authorization = header("authorization")?;
    let field = |name: &str| -> Result<&str> {
        let (_, rest) =
            authorization.split_once(&format!("{name}=")).with_context(|| format!("no {name}"))?;
        Ok(rest.split(',').next().unwrap_or(rest).trim())
    };
    let (time, body_hash) = (header("x-amz-date")?, header("x-amz-content-sha256")?);
    let sent = jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", time)?.to_zoned(jiff::tz::TimeZone::UTC)?;
    ensure!(jiff::Timestamp::now().duration_since(sent.timestamp()).abs().as_secs() < 900, "too old");
    ensure!(*body_hash == hex(&Sha256::digest(&request.body)), "the body is another one");
    let signed: Vec<&str> = field("SignedHeaders")?.split(';').collect();
    ensure!(signed.contains(&"host") && signed.contains(&"x-amz-date"), "not enough is signed");
    let mut text = format!("{}\n{}\n", request.method, request.path);
    let mut pairs: Vec<&str> = request.query.split('&').collect();
    pairs.sort_unstable();
    text.push_str(&pairs.join("&"));
    text.push('\n');
    for name in &signed {
        text.push_str(&format!("{name}:{}\n", header(name)?));
    }
    text.push_str(&format!("\n{}\n{body_hash}", signed.join(";")));
    let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
    ensure!(field("Credential")? == format!("{ACCESS_KEY}/{scope}"), "another key or region");
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(&Sha256::digest(text.as_bytes())));
    let mut key = format!("AWS4{SECRET_KEY}").into_bytes();
    for part in scope.split('/') {
        key = hmac(&key, part.as_bytes());
    }
    ensure!(field("Signature")? == hex(&hmac(&key, text.as_bytes())), "the signature is another one");
    Ok(())
}
