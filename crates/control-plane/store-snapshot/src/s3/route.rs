//! Where requests go and how they are signed, as corrected by the server's responses.
//!
//! Like the AWS SDKs, the client learns the bucket's region and the server's time from a refusal, and follows redirects.
//! A signed request, whose body is a snapshot, goes only to the endpoint's host name, or from AWS to AWS.

use http::header::{DATE, HeaderMap, LOCATION};
use http::{Method, StatusCode};
use isopod_http_connection::client::Url;
use jiff::{SignedDuration, Timestamp};

use super::sign::encode_path;
use super::{Error, Location, Lookup, xml};

/// A difference to the server's clock that may explain a refusal. S3 allows 15 minutes, other servers 5.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(4);
const AWS_DOMAINS: [&str; 2] = [".amazonaws.com", ".amazonaws.com.cn"];

/// What a request is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    /// The object with this key.
    Object(&'a str),
    /// A listing of the bucket.
    Bucket,
    /// A listing of the bucket that the endpoint's host name has.
    Endpoint,
}

/// What is known about the way to a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    endpoint: Url,
    pub(super) region: String,
    /// How far the server's clock is ahead.
    pub(super) skew: SignedDuration,
}

impl Route {
    pub(super) fn new(location: &Location) -> Result<Self, Error> {
        let endpoint =
            Url::parse(&location.endpoint).map_err(|_| Error::Flag("--s3-endpoint has no host"))?;
        Ok(Self { endpoint, region: location.region.clone(), skew: SignedDuration::ZERO })
    }

    /// The URL of a request. An IP address has no virtual hosts.
    pub(super) fn url(&self, location: &Location, target: Target<'_>) -> Result<Url, Error> {
        let key = match target {
            Target::Object(key) => key,
            Target::Bucket => "",
            Target::Endpoint => return Ok(self.endpoint.clone()),
        };
        let (mut url, prefix) = (self.endpoint.clone(), self.endpoint.path().trim_end_matches('/'));
        match self.endpoint.domain().filter(|_| location.lookup == Lookup::Dns) {
            Some(domain) => {
                url.set_host(Some(&format!("{}.{domain}", location.bucket)))
                    .map_err(|_| Error::Flag("--s3-bucket cannot be part of a host name"))?;
                url.set_path(&format!("{prefix}/{}", encode_path(key)));
            }
            None => url.set_path(&format!("{prefix}/{}/{}", encode_path(&location.bucket), encode_path(key))),
        }
        Ok(url)
    }

    /// The route that a refusal suggests, if it is another one.
    pub(super) fn corrected(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        body: &str,
        now: Timestamp,
    ) -> Option<Self> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let mut route = self.clone();
        let region = text("x-amz-bucket-region").map(str::to_owned).or_else(|| xml::value(body, "Region"));
        let is_name = |region: &String| {
            !region.is_empty()
                && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if let Some(region) = region.filter(is_name) {
            if let Some(host) = self.endpoint.domain().and_then(|host| regional(host, &region)) {
                route.endpoint.set_host(Some(&host)).ok()?;
            }
            route.region = region;
        }
        let date = text(DATE.as_str()).and_then(|date| jiff::fmt::rfc2822::parse(date).ok());
        let skew = date.map(|date| date.timestamp().duration_since(now));
        route.skew = skew.filter(|skew| (*skew - self.skew).abs() > SKEW_MAX).unwrap_or(self.skew);
        (matches!(status.as_u16(), 301 | 307 | 400 | 403) && route != *self).then_some(route)
    }
}

/// The host for another region, if `host` is one of AWS's public endpoints.
fn regional(host: &str, region: &str) -> Option<String> {
    let (name, domain) = AWS_DOMAINS.iter().find_map(|domain| Some((host.strip_suffix(domain)?, domain)))?;
    match name.split('.').collect::<Vec<_>>()[..] {
        ["s3"] | ["s3", _] => Some(format!("s3.{region}{domain}")),
        ["s3", "dualstack", _] => Some(format!("s3.dualstack.{region}{domain}")),
        _ => None,
    }
}

/// Where a response redirects to, and whether the request is signed for it. `own` is the URL that was asked first.
pub(super) fn redirect(
    method: &Method,
    (own, asked): (&Url, &Url),
    status: StatusCode,
    headers: &HeaderMap,
) -> Option<(Url, bool)> {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    if !matches!((status.as_u16(), is_read), (307 | 308, _) | (301..=303, true)) {
        return None;
    }
    let url = asked.join(headers.get(LOCATION)?.to_str().ok()?).ok()?;
    // Other names below these domains belong to AWS's customers.
    let is_aws = |url: &Url| {
        let name = AWS_DOMAINS.iter().find_map(|domain| url.domain()?.strip_suffix(domain));
        name.is_some_and(|name| {
            name.rsplit('.').take(2).any(|label| label == "s3" || label.starts_with("s3-"))
        })
    };
    let is_own = url.host() == own.host() || (is_aws(&url) && is_aws(own));
    let is_presigned = url.query_pairs().any(|(name, _)| name.ends_with("Signature"));
    let is_secure = url.scheme() == "https" || url.scheme() == own.scheme();
    (is_secure && (is_own || is_read)).then_some((url, is_own && !is_presigned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::tests::location;

    #[test]
    fn urls_have_the_endpoints_path_and_no_virtual_host_of_an_address() {
        for (endpoint, lookup, expected) in [
            ("https://s3.example/storage/v1", Lookup::Path, "https://s3.example/storage/v1/bucket/a%2Bb%20c"),
            ("https://s3.example:443", Lookup::Dns, "https://bucket.s3.example/a%2Bb%20c"),
            ("http://[::1]:9000", Lookup::Dns, "http://[::1]:9000/bucket/a%2Bb%20c"),
        ] {
            let location = Location { lookup, ..location(endpoint, "bucket", "") };
            assert_eq!(
                Route::new(&location).unwrap().url(&location, Target::Object("a+b c")).unwrap().as_str(),
                expected
            );
        }
    }

    #[test]
    fn a_refusal_corrects_the_region_the_aws_endpoint_and_the_clock() {
        let corrected = |endpoint: &str, header: (&'static str, &'static str), body: &str| {
            let headers = HeaderMap::from_iter([(header.0.parse().unwrap(), header.1.parse().unwrap())]);
            let route = Route::new(&location(endpoint, "bucket", "")).unwrap();
            let route = route.corrected(StatusCode::BAD_REQUEST, &headers, body, Timestamp::UNIX_EPOCH)?;
            Some(format!("{} {} {}", route.endpoint, route.region, route.skew.as_secs()))
        };
        let hint = ("x-amz-bucket-region", "eu-west-1");
        let punctual = ("date", "Thu, 01 Jan 1970 00:01:00 GMT");
        for (endpoint, header, body, expected) in [
            ("https://s3.amazonaws.com", hint, "", Some("https://s3.eu-west-1.amazonaws.com/ eu-west-1 0")),
            ("https://s3.example", punctual, "<Region>garage</Region>", Some("https://s3.example/ garage 0")),
            (
                "https://s3.example",
                ("date", "Thu, 01 Jan 1970 01:00:00 GMT"),
                "",
                Some("https://s3.example/ us-east-1 3600"),
            ),
            ("https://s3.amazonaws.com", punctual, "<Region>a.example/</Region>", None),
        ] {
            assert_eq!(corrected(endpoint, header, body).as_deref(), expected);
        }
    }

    #[test]
    fn uploads_and_signatures_are_not_redirected_to_other_hosts() {
        let aws = "https://b.s3.amazonaws.com/k";
        for (method, own, location, expected) in [
            (Method::PUT, "https://s3.example/k", "https://s3.example:9000/k", Some(true)),
            (Method::PUT, aws, "https://b.s3-eu-west-1.amazonaws.com/k", Some(true)),
            (Method::PUT, aws, "https://s3.eu-west-1.elb.amazonaws.com/k", None),
            (Method::PUT, "https://s3.example/k", "https://other.example/k", None),
            (Method::GET, "https://s3.example/k", "https://other.example/k", Some(false)),
            (Method::GET, "https://s3.example/k", "/k?X-Amz-Signature=a", Some(false)),
            (Method::GET, "https://s3.example/k", "http://s3.example/k", None),
        ] {
            let (own, headers) =
                (own.parse().unwrap(), HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]));
            let found = redirect(&method, (&own, &own), StatusCode::TEMPORARY_REDIRECT, &headers);
            assert_eq!(found.map(|(_, is_signed)| is_signed), expected, "{location}");
        }
    }
}
