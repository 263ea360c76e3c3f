//! Secrets.

use isopod_api::field::{Error, ErrorList};
use isopod_api::view::IMMUTABLE;
use isopod_api::view::core::Secret;
use isopod_api::view::{At, Base64, StringMap, View, check, check_update};
use isopod_api::{Map, Value};

use super::columns::Column;
use super::configmap::{data_key, immutable};
use super::{Context, Strategy, base64, pem};

/// Maximum total size of all values, in bytes.
const DATA_BYTES_MAX: usize = 1024 * 1024;
const SSH_KEY: &str = "ssh-privatekey";

pub(super) const STRATEGIES: &[&Strategy] = &[&Strategy {
    group: "",
    kind: "Secret",
    prepare_for_create: |new, _| merge_string_data(new.view_mut()),
    prepare_for_update: |new, _, _| merge_string_data(new.view_mut()),
    validate,
    validate_update,
    warnings: |secret, _| tls_warning(secret.view()).into_iter().collect(),
    selectable: &[("type", "type")],
    columns: &[Column::text("Type", "Kind of the secret."), Column::text("Data", "Entries of the secret.")],
    row: |secret, _| {
        let secret = Secret::of(secret);
        vec![secret.type_().into(), secret.data().len().into()]
    },
    ..Strategy::DEFAULT
}];

/// `stringData` is never stored; its entries win over those of `data`.
fn merge_string_data(secret: &mut Secret) {
    let Some(texts) = secret.remove(Secret::STRING_DATA).filter(View::is_set) else { return };
    let data = secret.data_mut();
    for key in texts.keys() {
        if let Some(text) = texts.get(key) {
            data.insert(key, Value::from(base64::encode(text.as_bytes())));
        }
    }
}

fn validate(secret: &Value, _: &Context<'_>) -> ErrorList {
    check(Secret::of(secret), |secret| {
        let data = secret.data();
        let mut size = 0;
        for (key, entry) in data.entries() {
            data_key(key, &entry);
            size += base64::decoded_len(entry.str());
        }
        if size > DATA_BYTES_MAX {
            data.report(Error::too_long(&data.location(), DATA_BYTES_MAX));
        }
        contents_of_type(&secret);
    })
}

/// Validates what the type of a Secret requires.
fn contents_of_type(secret: &At<'_, Secret>) {
    let data = secret.data();
    let has = |key: &str| data.view().contains_key(key);
    match secret.view().type_() {
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"].into_iter().filter(|key| !has(key)) {
                data.entry(key).required("");
            }
        }
        "kubernetes.io/service-account-token" => {
            secret.metadata().annotations().entry("kubernetes.io/service-account.name").needs_text();
        }
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            data.entry("username").required("");
            data.entry("password").required("");
        }
        "kubernetes.io/ssh-auth" if !has(SSH_KEY) || data.view().entry(SSH_KEY).json() == "" => {
            data.entry(SSH_KEY).required("");
        }
        "kubernetes.io/dockercfg" => json_object(&data, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => json_object(&data, ".dockerconfigjson"),
        _ => {}
    }
}

/// Warns about a TLS Secret whose certificate and private key cannot be used together.
fn tls_warning(secret: &Secret) -> Option<String> {
    if secret.type_() != "kubernetes.io/tls" {
        return None;
    }
    let [certificate, key] = ["tls.crt", "tls.key"].map(|key| pem::bytes_of(secret.data().entry(key).text()));
    isopod_pki::tls::key_pair(&certificate, &key).err().map(|error| error.to_string())
}

/// Replaces secret data in errors.
const REDACTED: &str = "<secret contents redacted>";

/// A registry configuration must be JSON. The error does not include its contents.
fn json_object<'v>(data: &At<'v, StringMap<Base64>>, key: &'v str) {
    let entry = data.entry(key);
    if !data.view().contains_key(key) {
        return entry.required("");
    }
    let fault = match base64::decode(entry.str()) {
        Some(bytes) if bytes.is_empty() => return entry.invalid_as(REDACTED, "unexpected end of JSON input"),
        Some(bytes) => {
            serde_json::from_slice::<Option<Map>>(&bytes).err().map(|e| format!("line {}", e.line()))
        }
        None => Some("not base64".to_owned()),
    };
    if let Some(fault) = fault {
        entry.invalid_as(REDACTED, format!("must be a JSON object ({fault})"));
    }
}

fn validate_update(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    let mut errors = check_update(Secret::of(new), old.view(), |new, old| {
        immutable(&new, &old, Secret::IMMUTABLE, &[Secret::DATA.any()]);
        if new.type_().json() != old.type_().json() {
            new.type_().invalid_as(new.view().type_(), IMMUTABLE);
        }
    });
    errors.extend(validate(new, context));
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn string_data_is_merged() {
        let mut secret = json!({"data": {"a": "eA=="}, "stringData": {"a": "hello", "b": "hi"}});
        merge_string_data(secret.view_mut());
        assert_eq!(secret, json!({"data": {"a": "aGVsbG8=", "b": "aGk="}}));
    }

    #[test]
    fn secret_size_limit_ignores_base64_padding() {
        let faults = |bytes: usize| {
            validate(&json!({"data": {"a": base64::encode(&vec![0; bytes])}}), &Context::TEST).len()
        };
        assert_eq!([faults(DATA_BYTES_MAX), faults(DATA_BYTES_MAX + 1)], [0, 1]);
    }

    #[test]
    fn typed_secrets_require_their_keys() {
        let context = Context::TEST;
        for (secret, want) in [
            (
                json!({"type": "kubernetes.io/tls"}),
                vec!["data[tls.crt]: Required value", "data[tls.key]: Required value"],
            ),
            (
                json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "W10="}}),
                vec![
                    "data[.dockerconfigjson]: Invalid value: \"<secret contents redacted>\": must be a JSON object (line 1)",
                ],
            ),
            (
                json!({"type": "kubernetes.io/service-account-token"}),
                vec!["metadata.annotations[kubernetes.io/service-account.name]: Required value"],
            ),
            (json!({"type": "Opaque", "data": {"a": "eA=="}}), vec![]),
            (
                json!({"type": "kubernetes.io/ssh-auth", "data": {"ssh-privatekey": ""}}),
                vec!["data[ssh-privatekey]: Required value"],
            ),
        ] {
            let texts: Vec<String> = validate(&secret, &context).iter().map(ToString::to_string).collect();
            assert_eq!(texts, want);
        }
    }

    #[test]
    fn a_tls_secret_with_the_key_of_another_certificate_gets_a_warning() {
        let (identity, life) = (isopod_pki::Identity::client("a", None), std::time::Duration::from_secs(60));
        let [own, other] = [(); 2]
            .map(|()| isopod_pki::Leaf::self_signed(&identity, life, jiff::Timestamp::UNIX_EPOCH).unwrap());
        let warning = |key_pem: &str| {
            let [certificate, key] =
                [own.certificate_pem.as_str(), key_pem].map(|text| base64::encode(text.as_bytes()));
            tls_warning(
                json!({"type": "kubernetes.io/tls", "data": {"tls.crt": certificate, "tls.key": key}}).view(),
            )
        };
        assert_eq!(warning(&own.key_pem), None);
        assert_eq!(warning(&other.key_pem).as_deref(), Some("tls: private key does not match public key"));
    }
}
