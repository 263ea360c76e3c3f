//! Legacy service account tokens, stored in Secrets of type `kubernetes.io/service-account-token`. Clusters before
//! v1.24 created one for every account, and users can still request them.
//!
//! They do not expire and are valid only for the API server. A token is accepted only while its Secret exists and
//! contains exactly that token, and the account is the one it was issued for. Deleting the Secret revokes it.

use base64::Engine as _;
use isopod_api::identity::UserInfo;
use isopod_api::{Value, json};
use jiff::Timestamp;

use super::jwt;
use super::keys::KeyError;
use super::service_account::{Accepted, ServiceAccountTokens, alive, refused};
use crate::layers::{AuthenticationError, Objects};

/// The fixed issuer of legacy tokens.
pub(super) const ISSUER: &str = "kubernetes/serviceaccount";
/// Label of Secrets with the day on which their token was last used.
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Label of Secrets whose token was invalidated for being unused.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

fn claim(name: &str) -> String {
    format!("{ISSUER}/{name}").replacen("kubernetes/", "kubernetes.io/", 1)
}

impl ServiceAccountTokens {
    /// Issues the legacy token for a Secret.
    ///
    /// # Errors
    /// If signing fails.
    pub fn sign_legacy(
        &self,
        namespace: &str,
        account: &str,
        account_uid: &str,
        secret: &str,
    ) -> Result<String, KeyError> {
        let claims = json!({
            "iss": ISSUER,
            "sub": format!("system:serviceaccount:{namespace}:{account}"),
            (claim("namespace")): namespace,
            (claim("secret.name")): secret,
            (claim("service-account.name")): account,
            (claim("service-account.uid")): account_uid,
        });
        jwt::sign(self.signing_key(), &claims)
    }

    /// Returns the user of a legacy Secret-based token.
    pub(super) async fn authenticate_legacy(
        &self,
        token: &str,
        claims: &Value,
        audiences: &[String],
        objects: &dyn Objects,
        now: Timestamp,
    ) -> Result<Accepted, AuthenticationError> {
        self.check_signature(token)?;
        let text = |name: &str| claims[&claim(name)].as_str().unwrap_or_default();
        let (namespace, secret) = (text("namespace"), text("secret.name"));
        let (account, uid) = (text("service-account.name"), text("service-account.uid"));
        if [namespace, secret, account, uid].contains(&"") {
            return Err(refused("it does not say what it is for"));
        }
        if claims["sub"] != format!("system:serviceaccount:{namespace}:{account}") {
            return Err(refused("subject and service account differ"));
        }
        let kept = holds(objects, namespace, secret, token).await?;
        // Unlike a bound token, this one has no grace period after the deletion of its account.
        alive(objects, "serviceaccounts", namespace, account, uid, Timestamp::MAX).await?;
        // A refused use counts too, so that the cleaner keeps a Secret that is still needed.
        note_use(objects, &kept, now).await;
        if is_invalidated(&kept) {
            return Err(refused(&format!("its secret has the label {INVALID_SINCE}")));
        }
        let ours: Vec<String> = audiences.iter().filter(|a| self.audiences().contains(a)).cloned().collect();
        if ours.is_empty() {
            return Err(refused("token audiences are not ours"));
        }
        let user = UserInfo::service_account(namespace, account, uid);
        Ok(Accepted { user, audiences: ours, overdue_seconds: None })
    }
}

/// Updates a Secret's last-used label at most once a day, for the legacy token cleaner.
async fn note_use(objects: &dyn Objects, secret: &Value, now: Timestamp) {
    let today = json!(now.strftime("%Y-%m-%d").to_string());
    let metadata = &secret["metadata"];
    if metadata["labels"][LAST_USED] == today {
        return;
    }
    let [namespace, name] = ["namespace", "name"].map(|field| metadata[field].as_str().unwrap_or_default());
    let mut change = |mut current: Value| {
        current["metadata"]["labels"][LAST_USED] = today.clone();
        Ok(Some(current))
    };
    // The next request retries; this one is authenticated either way.
    if let Err(status) = objects.update("", "secrets", namespace, name, &mut change).await {
        tracing::warn!(
            namespace,
            name,
            message = status.message,
            "failed to record last use of legacy service account token"
        );
    }
}

fn is_invalidated(secret: &Value) -> bool {
    secret["metadata"]["labels"][INVALID_SINCE].as_str().is_some_and(|day| !day.is_empty())
}

/// The Secret exists and holds the token.
async fn holds(
    objects: &dyn Objects,
    namespace: &str,
    secret: &str,
    token: &str,
) -> Result<Value, AuthenticationError> {
    let fits = |object: &Value| {
        let encoded = object["data"]["token"].as_str().unwrap_or_default();
        let kept = base64::engine::general_purpose::STANDARD.decode(encoded).unwrap_or_default();
        object["metadata"]["deletionTimestamp"].is_null() && kept == token.as_bytes()
    };
    let failed = |_| refused("its secret cannot be looked up");
    let cached = objects.get("", "secrets", namespace, secret).await.map_err(failed)?;
    if let Some(cached) = cached.filter(|cached| fits(cached) && !is_invalidated(cached)) {
        return Ok(cached);
    }
    // The token may be too new to be in the cache.
    let latest = objects.get_latest("", "secrets", namespace, secret).await.map_err(failed)?;
    latest.filter(fits).ok_or_else(|| refused("its secret does not hold it"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::tests_support::{Fixed, pki};

    #[tokio::test]
    async fn good_for_as_long_as_its_secret_holds_it() {
        let (pki, now) = pki();
        let make = || ServiceAccountTokens::new("https://issuer", &[], &pki.service_account_key_pem, &[]);
        let tokens = make().expect("tokens");
        let token = tokens.sign_legacy("ns", "bot", "1", "s").expect("token");
        assert_eq!(claim("secret.name"), "kubernetes.io/serviceaccount/secret.name");
        let encoded = base64::engine::general_purpose::STANDARD.encode(&token);
        let secret = json!({"metadata": {"uid": "2"}, "data": {"token": encoded}});
        let mut objects = Fixed::new(&[
            ("serviceaccounts", "ns", "bot", json!({"metadata": {"uid": "1"}})),
            ("secrets", "ns", "s", secret.clone()),
        ]);
        let verdict = async |token: &str, audience: &str, objects: &Fixed| {
            let audiences = [audience.to_owned()];
            match tokens.authenticate(token, &audiences, objects, now).await {
                Ok(Some(accepted)) => format!("{} for {}", accepted.user.name, accepted.audiences.join(" ")),
                Ok(None) => "not ours".to_owned(),
                Err(error) => error.to_string().replace("service account token: ", ""),
            }
        };
        let ours = "https://issuer";
        assert_eq!(verdict(&token, ours, &objects).await, "system:serviceaccount:ns:bot for https://issuer");
        assert_eq!(verdict(&token, "vault", &objects).await, "token audiences are not ours");
        let forged = format!("{}AAAA", &token[..token.len() - 4]);
        assert_eq!(verdict(&forged, ours, &objects).await, "bad signature");
        // A second token for the same Secret, as after its content was deleted and regenerated.
        let other = tokens.sign_legacy("ns", "bot", "1", "s").expect("token");
        if other != token {
            assert_eq!(verdict(&other, ours, &objects).await, "its secret does not hold it");
        }
        let mut unused = secret.clone();
        unused["metadata"]["labels"] = json!({INVALID_SINCE: "2026-01-01"});
        objects.set("secrets", "ns", "s", Some(unused.clone()));
        assert_eq!(
            verdict(&token, ours, &objects).await,
            format!("its secret has the label {INVALID_SINCE}")
        );
        unused["metadata"]["labels"] = json!({INVALID_SINCE: ""});
        objects.set("secrets", "ns", "s", Some(unused));
        assert_eq!(verdict(&token, ours, &objects).await, "system:serviceaccount:ns:bot for https://issuer");
        let deleted = json!({"metadata": {"uid": "1", "deletionTimestamp": now.to_string()}});
        objects.set("serviceaccounts", "ns", "bot", Some(deleted));
        assert_eq!(verdict(&token, ours, &objects).await, "serviceaccounts \"bot\" is gone or another");
        objects.set("secrets", "ns", "s", None);
        assert_eq!(verdict(&token, ours, &objects).await, "its secret does not hold it");
        objects.set("secrets", "ns", "s", Some(secret));
        objects.set("serviceaccounts", "ns", "bot", Some(json!({"metadata": {"uid": "9"}})));
        assert_eq!(verdict(&token, ours, &objects).await, "serviceaccounts \"bot\" is gone or another");
    }
}
