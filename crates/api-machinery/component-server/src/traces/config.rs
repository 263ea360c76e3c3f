//! `TracingConfiguration` (`apiserver.config.k8s.io`), whose fields the kubelet's `tracing` section has too.
//!
//! Unlike upstream, an endpoint that can never be dialed is an error at startup.

use http::uri::Authority;
use isopod_api::yaml;
use serde::Deserialize;

/// The sampling rate at which everything is sampled.
pub(crate) const MILLION: u32 = 1_000_000;
const DEFAULT_ENDPOINT: &str = "localhost:4317";
/// The port that gRPC dials if a target has none.
const GRPC_PORT: u16 = 443;
const KIND: &str = "TracingConfiguration";
const GROUP: &str = "apiserver.config.k8s.io";
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

/// Where spans go, and how many operations are sampled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    endpoint: String,
    pub(crate) address: Address,
    rate_per_million: u32,
}

/// The collector's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    /// `host:port`.
    Tcp(String),
    /// A path, or an abstract name after a NUL byte.
    Unix(String),
}

/// An invalid tracing configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be parsed.
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    /// The file has another kind or version.
    #[error("expected kind {KIND} of {GROUP}/v1, found kind {kind:?} of {api_version:?}")]
    Kind {
        /// The file's `kind`.
        kind: String,
        /// The file's `apiVersion`.
        api_version: String,
    },
    /// The endpoint is not a supported gRPC target.
    #[error("endpoint: {0:?} is not HOST:PORT, dns:///HOST:PORT, unix:///PATH or unix-abstract:NAME")]
    Endpoint(String),
    /// The sampling rate is out of range.
    #[error("samplingRatePerMillion: {0} is not between 0 and {MILLION}")]
    Rate(i64),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    endpoint: Option<String>,
    sampling_rate_per_million: Option<i64>,
}

impl Config {
    /// Validates the two fields. By default, the collector is at `localhost:4317` and the rate is zero.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn new(endpoint: Option<&str>, rate_per_million: Option<i64>) -> Result<Config, Error> {
        let endpoint = endpoint.unwrap_or(DEFAULT_ENDPOINT).to_owned();
        let address = address(&endpoint).ok_or_else(|| Error::Endpoint(endpoint.clone()))?;
        let rate = rate_per_million.unwrap_or(0);
        let valid = u32::try_from(rate).ok().filter(|rate| *rate <= MILLION);
        Ok(Config { endpoint, address, rate_per_million: valid.ok_or(Error::Rate(rate))? })
    }

    /// Parses a `TracingConfiguration`.
    ///
    /// # Errors
    /// If it is malformed, of another kind, or has an unknown or invalid field.
    pub fn parse(content: &[u8]) -> Result<Config, Error> {
        let Document { api_version, kind, endpoint, sampling_rate_per_million } = yaml::from_slice(content)?;
        let is_known = |(group, version): (&str, &str)| group == GROUP && VERSIONS.contains(&version);
        if kind != KIND || !api_version.split_once('/').is_some_and(is_known) {
            return Err(Error::Kind { kind, api_version });
        }
        Config::new(endpoint.as_deref(), sampling_rate_per_million)
    }

    /// The collector, as it was configured.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// How many in a million operations without a trusted parent are sampled.
    pub fn rate_per_million(&self) -> u32 {
        self.rate_per_million
    }
}

/// Parses a gRPC target name.
fn address(endpoint: &str) -> Option<Address> {
    if let Some(name) = endpoint.strip_prefix("unix-abstract:") {
        return (!name.is_empty()).then(|| Address::Unix(format!("\0{name}")));
    }
    if let Some(rest) = endpoint.strip_prefix("unix:") {
        let path =
            rest.strip_prefix("//").map_or(Some(rest), |path| path.starts_with('/').then_some(path))?;
        return (!path.is_empty()).then(|| Address::Unix(path.to_owned()));
    }
    let target = endpoint.strip_prefix("dns:///").unwrap_or(endpoint);
    let authority: Authority = target.parse().ok()?;
    let host = authority.host();
    let port = if host == target { GRPC_PORT } else { authority.port_u16().filter(|port| *port > 0)? };
    (!host.is_empty() && !target.contains('@')).then(|| Address::Tcp(format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_parse_as_grpc_targets() {
        let tcp = |address: &str| Some(Address::Tcp(address.to_owned()));
        let unix = |path: &str| Some(Address::Unix(path.to_owned()));
        for (endpoint, expected) in [
            ("collector:4317", tcp("collector:4317")),
            ("dns:///collector:1", tcp("collector:1")),
            ("collector", tcp("collector:443")),
            ("[::1]:4317", tcp("[::1]:4317")),
            ("unix:///run/otlp.sock", unix("/run/otlp.sock")),
            ("unix:otlp.sock", unix("otlp.sock")),
            ("unix-abstract:otlp", unix("\0otlp")),
        ] {
            assert_eq!(address(endpoint), expected, "{endpoint}");
        }
        for bad in ["", ":1", "a:b", "a:70000", "u@a:1", "http://a:4317", "dns://b/a:1", "unix://a", "unix:"]
        {
            assert_eq!(address(bad), None, "{bad}");
        }
    }

    #[test]
    fn tracing_configuration_is_defaulted_and_validated() {
        let parse = |version: &str, fields: &str| {
            Config::parse(format!("apiVersion: {GROUP}/{version}\nkind: {KIND}\n{fields}").as_bytes())
        };
        let defaults = parse("v1beta1", "").unwrap();
        assert_eq!((defaults.endpoint(), defaults.rate_per_million()), ("localhost:4317", 0));
        assert_eq!(parse("v1", "samplingRatePerMillion: 1000000").unwrap().rate_per_million(), MILLION);
        for (version, fields, message) in [
            ("v2", "", "expected kind TracingConfiguration"),
            ("v1", "samplingRate: 1", "samplingRate"),
            ("v1", "samplingRatePerMillion: -1", "-1 is not between 0 and 1000000"),
            ("v1", "samplingRatePerMillion: 1000001", "1000001 is not between"),
            ("v1", "endpoint: https://a:1", "endpoint: \"https://a:1\" is not HOST:PORT"),
        ] {
            let error = parse(version, fields).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
