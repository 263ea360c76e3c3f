//! Secrets of type `kubernetes.io/service-account-token`: populated while the ServiceAccount exists, deleted with it.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Secret, ServiceAccount};

use crate::meta::set_annotation;
use crate::plan::{Action, Plan, Tolerate};

/// The type of these Secrets.
pub const TYPE: &str = "kubernetes.io/service-account-token";
/// Annotation that names the ServiceAccount.
pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// Annotation with the ServiceAccount's uid.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// The account that a Secret asks a token for.
pub fn account_name(secret: &Secret) -> Option<&str> {
    (secret.type_() == TYPE)
        .then(|| secret.annotations().get(ACCOUNT_NAME))
        .flatten()
        .filter(|name| !name.is_empty())
}

/// Whether the Secret has no token.
pub fn needs_token(secret: &Secret) -> bool {
    secret.data().entry("token").text().is_empty()
}

/// Whether the Secret is bound to this very ServiceAccount, by its UID.
pub fn is_issued_for(secret: &Secret, account: &ServiceAccount) -> bool {
    secret.annotations().get(ACCOUNT_UID).is_some_and(|uid| uid == account.uid())
}

/// Whether the Secret names this ServiceAccount, and not an earlier one of the same name.
pub fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    account_name(secret) == Some(account.name())
        && secret.annotations().get(ACCOUNT_UID).is_none_or(|uid| uid.is_empty() || uid == account.uid())
}

/// Removes a deleted Secret from the `secrets` of its ServiceAccount.
pub fn remove_reference(deleted: &Secret, account: &ServiceAccount) -> Plan {
    let mut plan = Plan::nothing();
    let mut copy = account.clone();
    if let Some(secrets) = copy.field_mut(ServiceAccount::SECRETS) {
        secrets.retain(|listed| listed.name() != deleted.name());
    }
    if belongs_to(deleted, account) && copy != *account {
        plan.push(Action::update(&copy).tolerating(Tolerate { not_found: true, ..Tolerate::default() }));
    }
    plan
}

/// Reconciles one Secret. `account` is its ServiceAccount, if that exists. `token` signs a token, and is called only
/// if the Secret [`needs_token`].
pub fn reconcile<E>(
    secret: &Secret,
    account: Option<&ServiceAccount>,
    root_ca: Option<&str>,
    token: impl FnOnce(&ServiceAccount) -> Result<String, E>,
) -> Result<Plan, E> {
    let mut plan = Plan::nothing();
    if account_name(secret).is_none() || secret.deleting() {
        return Ok(plan);
    }
    let Some(account) = account.filter(|account| belongs_to(secret, account)) else {
        plan.push(Action::delete(secret));
        return Ok(plan);
    };
    let mut copy = secret.clone();
    set_annotation(copy.metadata_mut(), ACCOUNT_NAME, account.name());
    set_annotation(copy.metadata_mut(), ACCOUNT_UID, account.uid());
    let missing = needs_token(secret);
    let data = copy.data_mut();
    if let Some(root_ca) = root_ca {
        data.insert("ca.crt", root_ca.as_bytes());
    }
    if data.entry("namespace").text().is_empty() {
        data.insert("namespace", secret.namespace().as_bytes());
    }
    if missing {
        data.insert("token", token(account)?.as_bytes());
    }
    if copy != *secret {
        plan.push(Action::update(&copy).tolerating(Tolerate { not_found: true, ..Tolerate::default() }));
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;

    #[test]
    fn token_secret_is_populated_once_and_deleted_with_its_account() {
        let secret = Secret::from_json(json!({
            "metadata": {"name": "t", "namespace": "d", "annotations": {ACCOUNT_NAME: "bot"}}, "type": TYPE,
            "data": {"namespace": ""},
        }));
        let account =
            ServiceAccount::from_json(json!({"metadata": {"name": "bot", "namespace": "d", "uid": "u"}}));
        let run = |secret: &Secret, account: Option<&ServiceAccount>| {
            reconcile(secret, account, Some("PEM"), |_| Ok::<_, std::convert::Infallible>("jwt".to_owned()))
                .unwrap()
        };
        let plan = run(&secret, Some(&account));
        let crate::plan::Write::Update { body, .. } = &plan.actions().next().unwrap().write else { panic!() };
        let filled = Secret::from_json(body.value());
        assert_eq!(filled.data().entry("token").decode(), b"jwt");
        assert_eq!(filled.data().entry("namespace").decode(), b"d");
        assert_eq!(describe(&run(&filled, Some(&account))), "");
        assert_eq!(describe(&run(&filled, None)), "delete secrets/t\n");
    }

    #[test]
    fn deleted_secret_is_unlisted_only_from_its_own_service_account() {
        let annotations = json!({ACCOUNT_NAME: "bot", ACCOUNT_UID: "u"});
        let secret = json!({"metadata": {"name": "t", "annotations": annotations}, "type": TYPE});
        let secret = Secret::from_json(secret);
        for (uid, listed, want) in
            [("u", "t", "update serviceaccounts/bot\n"), ("new", "t", ""), ("u", "x", "")]
        {
            let account = json!({"metadata": {"name": "bot", "uid": uid}, "secrets": [{"name": listed}]});
            assert_eq!(describe(&remove_reference(&secret, &ServiceAccount::from_json(account))), want);
        }
    }
}
