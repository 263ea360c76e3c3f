//! Metrics of the fetches of issuers' key sets. They end with their issuer's configuration.

use std::collections::BTreeMap;

use isopod_metrics::{Exposition, Type};
use jiff::Timestamp;
use sha2::{Digest, Sha256};

/// The last fetches of one issuer's keys.
#[derive(Clone, Default)]
pub(super) struct KeyFetches {
    /// When the last one with each result ended.
    ended: BTreeMap<&'static str, Timestamp>,
    /// The hash of the last key set, as the issuer sent it.
    key_set: Option<String>,
}

fn hash(data: &[u8]) -> String {
    format!("sha256:{:x}", Sha256::digest(data))
}

impl KeyFetches {
    /// Records a fetch, with its response if it succeeded.
    pub(super) fn record(&mut self, key_set: Option<&[u8]>, now: Timestamp) {
        self.ended.insert(if key_set.is_some() { "success" } else { "failure" }, now);
        self.key_set = key_set.map(hash).or(self.key_set.take());
    }
}

/// Writes the metrics of issuers, by URL, for the API server whose identity has the hash `id_hash`.
pub(super) fn write(out: &mut Exposition, issuers: &[(&str, KeyFetches)], id_hash: &str) {
    let prefix = "apiserver_authentication_jwt_authenticator_jwks_fetch_last";
    let help = "[ALPHA] Time of the last fetch of an issuer's keys, by result.";
    out.family(&format!("{prefix}_timestamp_seconds"), Type::Gauge, help);
    for (url, fetches) in issuers {
        let issuer = hash(url.as_bytes());
        for (result, at) in &fetches.ended {
            let labels =
                [("apiserver_id_hash", id_hash), ("jwt_issuer_hash", issuer.as_str()), ("result", *result)];
            out.sample(&labels, at.as_second() as f64);
        }
    }
    out.family(&format!("{prefix}_key_set_info"), Type::Gauge, "[ALPHA] Hash of an issuer's last key set.");
    for (url, fetches) in issuers {
        let Some(key_set) = fetches.key_set.as_deref() else { continue };
        let issuer = hash(url.as_bytes());
        out.sample(
            &[("apiserver_id_hash", id_hash), ("hash", key_set), ("jwt_issuer_hash", issuer.as_str())],
            1.0,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_fetch_keeps_the_hash_of_the_last_key_set() {
        let mut fetches = KeyFetches::default();
        fetches.record(Some(b"keys"), Timestamp::from_second(5).unwrap());
        fetches.record(None, Timestamp::from_second(7).unwrap());
        let mut out = Exposition::default();
        write(&mut out, &[("https://a", fetches), ("https://unused", KeyFetches::default())], "id");
        let text =
            out.finish().replace(&hash(b"https://a"), "A").replace(&hash(b"keys"), "K").replace('"', "");
        let prefix = "apiserver_authentication_jwt_authenticator_jwks_fetch_last_";
        let expected = [
            "timestamp_seconds{apiserver_id_hash=id,jwt_issuer_hash=A,result=failure} 7",
            "timestamp_seconds{apiserver_id_hash=id,jwt_issuer_hash=A,result=success} 5",
            "key_set_info{apiserver_id_hash=id,hash=K,jwt_issuer_hash=A} 1",
        ];
        assert_eq!(text.lines().filter_map(|line| line.strip_prefix(prefix)).collect::<Vec<_>>(), expected);
    }
}
