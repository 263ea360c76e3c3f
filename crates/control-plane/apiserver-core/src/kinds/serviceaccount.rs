//! ServiceAccounts.

use isopod_api::Value;

use super::Strategy;
use super::columns::Column;
use super::shared::{annotation, list_at};

pub(super) const STRATEGIES: &[&Strategy] = &[&ACCOUNT];

const ACCOUNT: Strategy = Strategy {
    group: "",
    kind: "ServiceAccount",
    prepare_for_create: |new, _| name_secrets(new),
    prepare_for_update: |new, _, _| name_secrets(new),
    warnings: |new, old| {
        let key = "kubernetes.io/enforce-mountable-secrets";
        let is_added = annotation(new, key).is_some() && old.and_then(|old| annotation(old, key)).is_none();
        let advice = "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        Vec::from_iter(is_added.then(|| format!("metadata.annotations[{key}]: {advice}")))
    },
    ..Strategy::DEFAULT
};

pub(super) const WITH_SECRETS_COLUMN: Strategy = Strategy {
    // As in upstream, the column is declared as text and holds a number.
    columns: &[Column::text("Secrets", "Number of Secrets that the account lists.")],
    row: |account, _| vec![list_at(account, "secrets").len().into()],
    ..ACCOUNT
};

/// Secrets must be in the service account's namespace, so only their names are kept.
fn name_secrets(account: &mut Value) {
    for secret in account.get_mut("secrets").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(secret) = secret.as_object_mut() {
            secret.retain(|key, _| key == "name");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn secret_references_keep_only_their_name() {
        let mut account = json!({"secrets": [{"name": "a", "kind": "Secret", "namespace": "other"}]});
        name_secrets(&mut account);
        assert_eq!(account, json!({"secrets": [{"name": "a"}]}));
    }
}
