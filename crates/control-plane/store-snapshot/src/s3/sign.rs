//! AWS Signature Version 4 for S3: the canonical request is hashed, and the hash is signed with a key derived from the
//! secret key, date, region and service.
//!
//! Source: "Authenticating Requests: Using the Authorization Header" in the Amazon S3 API reference.

use super::Credentials;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use md5::{Digest, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The signed parts of a request.
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// Encoded, as it goes over the wire.
    pub(crate) path: &'a str,
    /// Names and values, not encoded, in any order.
    pub(crate) query: &'a [(String, String)],
    /// Names in lower case, in any order; without those that signing adds.
    pub(crate) headers: Vec<(String, String)>,
    /// SHA-256 of the body, in hex.
    pub(crate) body_hash: &'a str,
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// SHA-256, in hex.
pub(crate) fn hash(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// The `Content-MD5` header (RFC 1864). The signature already covers the body, but a bucket with Object Lock requires a
/// checksum, and this is the one that all S3-compatible servers support.
pub(crate) fn content_md5(body: &[u8]) -> String {
    BASE64.encode(Md5::digest(body))
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

/// The bytes that Signature Version 4 percent-encodes: all but letters, digits and `-._~`.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// Percent-encodes an object key, keeping its slashes.
pub(crate) fn encode_path(text: &str) -> String {
    utf8_percent_encode(text, RESERVED_IN_PATH).to_string()
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The canonical query string, used for both signing and sending.
pub(crate) fn query(pairs: &[(String, String)]) -> String {
    let mut encoded: Vec<(String, String)> =
        pairs.iter().map(|(name, value)| (encode(name), encode(value))).collect();
    encoded.sort();
    let pairs: Vec<String> = encoded.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

/// The headers to send: those of the request, and what signing adds.
pub(crate) fn sign(
    mut request: Request<'_>,
    credentials: &Credentials,
    region: &str,
    now: Timestamp,
) -> Vec<(String, String)> {
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let day = now.strftime("%Y%m%d").to_string();
    let headers = &mut request.headers;
    headers.push(("x-amz-content-sha256".into(), request.body_hash.to_owned()));
    headers.push(("x-amz-date".into(), time.clone()));
    if let Some(token) = &credentials.session_token {
        headers.push(("x-amz-security-token".into(), token.reveal().to_owned()));
    }
    headers.sort();
    let names: Vec<&str> = headers.iter().map(|(name, _)| name.as_str()).collect();
    let names = names.join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{}\n", value.trim())).collect();
    let canonical = format!(
        "{}\n{}\n{}\n{lines}\n{names}\n{}",
        request.method,
        request.path,
        query(request.query),
        request.body_hash
    );
    let scope = format!("{day}/{region}/s3/aws4_request");
    let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hash(canonical.as_bytes()));
    let mut key = format!("AWS4{}", credentials.secret_key.reveal()).into_bytes();
    for part in [day.as_str(), region, "s3", "aws4_request"] {
        key = mac(&key, part);
    }
    let signature = hex(&mac(&key, &text));
    let authorization = format!(
        "{ALGORITHM} Credential={}/{scope},SignedHeaders={names},Signature={signature}",
        credentials.access_key
    );
    let mut headers = request.headers;
    headers.push(("authorization".into(), authorization));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// The signature of a request of AWS's documentation.
    fn check(
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        more: &[(&str, &str)],
        body: &[u8],
        want: &str,
    ) {
        let credentials = Credentials {
            access_key: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned().into(),
            session_token: None,
        };
        let mut headers = pairs(more);
        headers.push(("host".into(), "examplebucket.s3.amazonaws.com".into()));
        let (query, body_hash) = (pairs(query), hash(body));
        let request = Request { method, path, query: &query, headers, body_hash: &body_hash };
        let now = "2013-05-24T00:00:00Z".parse().expect("a time");
        let signed = sign(request, &credentials, "us-east-1", now);
        let (_, authorization) = signed.last().expect("the last one is added");
        assert!(authorization.ends_with(&format!("Signature={want}")), "{method} {path}: {authorization}");
    }

    #[test]
    fn content_md5_matches_known_values() {
        assert_eq!(content_md5(b""), "1B2M2Y8AsgTpgAmY7PhCfg==");
        assert_eq!(content_md5(b"abc"), "kAFQmDzST7DWlj99KOF/cg==");
    }

    #[test]
    fn signatures_match_the_aws_documentation_examples() {
        assert_eq!(hash(b""), EMPTY);
        check(
            "GET",
            "/test.txt",
            &[],
            &[("range", "bytes=0-9")],
            b"",
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
        );
        check(
            "PUT",
            "/test%24file.text",
            &[],
            &[("date", "Fri, 24 May 2013 00:00:00 GMT"), ("x-amz-storage-class", "REDUCED_REDUNDANCY")],
            b"Welcome to Amazon S3.",
            "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
        );
        check(
            "GET",
            "/",
            &[("lifecycle", "")],
            &[],
            b"",
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543",
        );
        check(
            "GET",
            "/",
            &[("prefix", "J"), ("max-keys", "2")],
            &[],
            b"",
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
        );
    }

    #[test]
    fn paths_and_queries_are_canonically_percent_encoded() {
        assert_eq!(encode_path("a/b c+ü~"), "a/b%20c%2B%C3%BC~");
        assert_eq!(
            query(&pairs(&[("b", "x/y"), ("a", ""), ("a-", "1"), ("B", "&")])),
            "B=%26&a=&a-=1&b=x%2Fy"
        );
        // The documented key is encoded as the example has it.
        assert_eq!(encode_path("/test$file.text"), "/test%24file.text");
    }

    #[test]
    fn a_session_token_is_signed_and_debug_output_hides_secrets() {
        let credentials = Credentials {
            access_key: "AK".into(),
            secret_key: "very-secret".to_owned().into(),
            session_token: Some("also-secret".to_owned().into()),
        };
        let shown = format!("{credentials:?}");
        assert!(!shown.contains("very-secret") && !shown.contains("also-secret"), "{shown}");
        let request = Request {
            method: "GET",
            path: "/",
            query: &[],
            headers: pairs(&[("host", "s3.example")]),
            body_hash: EMPTY,
        };
        let signed = sign(request, &credentials, "eu-1", "2026-01-02T03:04:05Z".parse().expect("a time"));
        let find = |name: &str| signed.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str());
        assert_eq!(find("x-amz-security-token"), Some("also-secret"));
        let authorization = find("authorization").expect("signed");
        assert!(authorization.contains(
            "Credential=AK/20260102/eu-1/s3/aws4_request,\
             SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-security-token,"
        ));
    }
}
