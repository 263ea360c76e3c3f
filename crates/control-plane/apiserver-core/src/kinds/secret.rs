//! Secrets.

use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::{Map, Value, names};

use super::columns::Column;
use super::configmap::{entries, immutable};
use super::shared::{at, str_at};
use super::{Context, Strategy, base64, pem};

/// Maximum total size of all values, in bytes.
const DATA_BYTES_MAX: usize = 1024 * 1024;

pub(super) const STRATEGIES: &[&Strategy] = &[&Strategy {
    group: "",
    kind: "Secret",
    prepare_for_create: |new, _| merge_string_data(new),
    prepare_for_update: |new, _, _| merge_string_data(new),
    validate,
    validate_update,
    warnings: |secret, _| tls_warning(secret).into_iter().collect(),
    selectable: &[("type", "type")],
    columns: &[Column::text("Type", "Kind of the secret."), Column::text("Data", "Entries of the secret.")],
    row: |secret, _| vec![str_at(secret, "type").into(), entries(secret, "data").into()],
    ..Strategy::DEFAULT
}];

/// `stringData` is never stored; its entries win over those of `data`.
fn merge_string_data(secret: &mut Value) {
    let Some(map) = secret.as_object_mut() else { return };
    let Some(Value::Object(texts)) = map.remove("stringData") else { return };
    let data = isopod_api::object::child_mut(secret, "data");
    for (key, value) in texts {
        if let Some(text) = value.as_str() {
            data.insert(key, base64::encode(text.as_bytes()).into());
        }
    }
}

fn validate(secret: &Value, _: &Context<'_>) -> ErrorList {
    let mut errors = ErrorList::new();
    let data = secret.get("data").and_then(Value::as_object);
    let mut size = 0;
    let path = Path::new("data");
    for (key, value) in data.into_iter().flatten() {
        let entry = path.key(key);
        errors.extend(
            names::is_config_map_key(key).into_iter().map(|m| Error::invalid(&entry, key.as_str(), m)),
        );
        size += value.as_str().map_or(0, base64::decoded_len);
    }
    if size > DATA_BYTES_MAX {
        errors.push(Error::too_long(&path, DATA_BYTES_MAX));
    }
    let required: &[&str] = match str_at(secret, "type") {
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        _ => &[],
    };
    for key in required {
        if !data.is_some_and(|d| d.contains_key(key)) {
            errors.push(Error::required(&path.key(key), ""));
        }
    }
    let has = |key: &str| data.is_some_and(|d| d.contains_key(key));
    match str_at(secret, "type") {
        "kubernetes.io/service-account-token" => {
            let account = "kubernetes.io/service-account.name";
            let annotation = at(secret, "metadata.annotations").and_then(|a| a.get(account)?.as_str());
            if annotation.unwrap_or_default().is_empty() {
                errors.push(Error::required(&Path::new("metadata").child("annotations").key(account), ""));
            }
        }
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            errors.push(Error::required(&path.key("username"), ""));
            errors.push(Error::required(&path.key("password"), ""));
        }
        "kubernetes.io/ssh-auth"
            if !data.is_some_and(|d| d.get("ssh-privatekey").is_some_and(|v| v != "")) =>
        {
            errors.push(Error::required(&path.key("ssh-privatekey"), ""));
        }
        "kubernetes.io/dockercfg" => json_object(data, ".dockercfg", &mut errors),
        "kubernetes.io/dockerconfigjson" => json_object(data, ".dockerconfigjson", &mut errors),
        _ => {}
    }
    errors
}

/// Warns about a TLS Secret whose certificate and private key cannot be used together.
fn tls_warning(secret: &Value) -> Option<String> {
    if secret["type"] != "kubernetes.io/tls" {
        return None;
    }
    let [certificate, key] =
        ["tls.crt", "tls.key"].map(|key| pem::bytes_of(secret["data"][key].as_str().unwrap_or_default()));
    isopod_pki::tls::key_pair(&certificate, &key).err().map(|error| error.to_string())
}

/// Replaces secret data in errors.
const REDACTED: &str = "<secret contents redacted>";

/// A registry configuration must be JSON. The error does not include its contents.
fn json_object(data: Option<&Map>, key: &str, errors: &mut ErrorList) {
    let Some(value) = data.and_then(|d| d.get(key)) else { return };
    let path = Path::new("data").key(key);
    let wrong = match base64::decode(value.as_str().unwrap_or_default()) {
        Some(bytes) if bytes.is_empty() => {
            errors.push(Error::invalid(&path, REDACTED, "unexpected end of JSON input"));
            return;
        }
        Some(bytes) => {
            serde_json::from_slice::<Option<Map>>(&bytes).err().map(|e| format!("line {}", e.line()))
        }
        None => Some("not base64".to_owned()),
    };
    if let Some(why) = wrong {
        let detail = format!("must be a JSON object ({why})");
        errors.push(Error::invalid(&path, REDACTED, detail));
    }
}

fn validate_update(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    let mut errors = immutable(new, old, &["data"]);
    if new.get("type") != old.get("type") {
        errors.push(Error::invalid(&Path::new("type"), str_at(new, "type"), "field is immutable"));
    }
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
        merge_string_data(&mut secret);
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
                &json!({"type": "kubernetes.io/tls", "data": {"tls.crt": certificate, "tls.key": key}}),
            )
        };
        assert_eq!(warning(&own.key_pem), None);
        assert_eq!(warning(&other.key_pem).as_deref(), Some("tls: private key does not match public key"));
    }
}
