//! Web console tokens, which carry the identity of a client certificate for a few hours.
//!
//! Browsers present a client certificate only if one was installed, so a certificate can be exchanged for a token. A
//! token cannot be exchanged for another and never outlives its certificate. It is signed with the service account key,
//! so every API server of the cluster accepts it; nothing else trusts its issuer and audience.

use isopod_api::identity::UserInfo;
use isopod_api::{Value, json};
use jiff::Timestamp;

use super::keys::KeyError;
use super::{ServiceAccountTokens, jwt, service_account, x509};
use crate::layers::AuthenticationError;

/// The issuer and audience of console tokens.
const NAME: &str = "isopod:console";

/// Issues a token for a user that expires at `end`, in Unix seconds.
pub(crate) async fn issue(
    tokens: &ServiceAccountTokens,
    user: &UserInfo,
    id: &str,
    now: Timestamp,
    end: i64,
) -> Result<String, KeyError> {
    let claims = json!({
        "iss": NAME, "aud": [NAME], "sub": user.name, "jti": id, "iat": now.as_second(), "exp": end,
        "isopod": {"uid": user.uid, "groups": user.groups},
    });
    tokens.sign(&claims).await
}

/// Returns the token's user; `None` if it is not a console token.
pub(super) async fn authenticate(
    tokens: &ServiceAccountTokens,
    token: &str,
    now: Timestamp,
) -> Result<Option<UserInfo>, AuthenticationError> {
    let Some(claims) = jwt::unverified_claims(token).filter(|claims| claims["iss"] == NAME) else {
        return Ok(None);
    };
    tokens.check_signature(token).await?;
    let end = claims["exp"].as_i64().unwrap_or_default();
    if now.as_second() >= end || claims["aud"] != json!([NAME]) {
        return Err(service_account::refused("token of the console has expired"));
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let groups = claims["isopod"]["groups"].as_array().into_iter().flatten().map(text).collect();
    let credential = format!("JTI={}", text(&claims["jti"]));
    Ok(Some(UserInfo {
        name: text(&claims["sub"]),
        uid: text(&claims["isopod"]["uid"]),
        groups,
        extra: [(x509::CREDENTIAL.to_owned(), vec![credential])].into(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::tests_support::pki;

    #[tokio::test]
    async fn console_token_carries_the_certificate_identity_until_it_expires() {
        let (pki, now) = pki();
        let tokens = ServiceAccountTokens::new("i", &[], &pki.service_account_key_pem, &[]).expect("tokens");
        let mut user = UserInfo::authenticated("jane", &["devs"]);
        user.extra.insert(x509::CREDENTIAL.to_owned(), vec!["X509SHA256=00".to_owned()]);
        assert!(x509::has_named(&user));
        let token = issue(&tokens, &user, "7", now, now.as_second() + 60).await.expect("token");
        let at = |seconds| Timestamp::from_second(now.as_second() + seconds).expect("in range");
        let found = authenticate(&tokens, &token, at(59)).await.expect("good").expect("ours");
        assert_eq!((&found.name, &found.groups), (&user.name, &user.groups));
        // Otherwise a token could be renewed with itself indefinitely.
        assert!(!x509::has_named(&found), "{found:?}");
        assert!(authenticate(&tokens, &token, at(60)).await.is_err(), "at its end");
        let others = ServiceAccountTokens::new(
            "i",
            &[],
            &crate::authn::tests_support::pki().0.service_account_key_pem,
            &[],
        );
        assert!(authenticate(&others.expect("tokens"), &token, now).await.is_err(), "of another cluster");
        assert!(authenticate(&tokens, "a.b.c", now).await.expect("no error").is_none());
    }
}
