//! Registry authentication: answers the challenge of a 401 response (Docker token authentication and basic auth).

use std::collections::HashMap;

use http::Method;
use http::header::{HeaderMap, WWW_AUTHENTICATE};
use isopod_cri::v1::AuthConfig;
use isopod_http_connection::client::{Url, UrlError};

use isopod_shim::error::Error;

/// Docker's placeholder username for an identity token that is sent as a password.
pub(super) const TOKEN_USER: &str = "<token>";

/// Registry credentials. They are never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials(pub(super) Secret);

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Secret {
    None,
    Basic(String, String),
    /// Exchanged for access tokens.
    IdentityToken(String),
    /// Sent as a bearer token.
    RegistryToken(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(..)")
    }
}

impl Credentials {
    /// No credentials.
    pub fn anonymous() -> Self {
        Self(Secret::None)
    }

    /// Whether there are none.
    pub(super) fn is_anonymous(&self) -> bool {
        self.0 == Secret::None
    }

    /// All that is secret about them.
    pub(super) fn texts(&self) -> Vec<&str> {
        match &self.0 {
            Secret::None => Vec::new(),
            Secret::Basic(user, password) => vec![user, password],
            Secret::IdentityToken(token) | Secret::RegistryToken(token) => vec![token],
        }
    }

    /// The credentials of a CRI request.
    pub fn from_cri(auth: Option<&AuthConfig>) -> Result<Self, Error> {
        let Some(auth) = auth else { return Ok(Self::anonymous()) };
        if !auth.registry_token.is_empty() {
            return Ok(Self(Secret::RegistryToken(auth.registry_token.clone())));
        }
        if !auth.identity_token.is_empty() {
            return Ok(Self(Secret::IdentityToken(auth.identity_token.clone())));
        }
        if !auth.username.is_empty() {
            return Ok(Self(Secret::Basic(auth.username.clone(), auth.password.clone())));
        }
        if !auth.auth.is_empty() {
            use base64::Engine;
            let bad = || Error::Invalid("registry credentials are not base64 of user:password".to_owned());
            // The `base64` tool breaks long lines.
            let encoded: String = auth.auth.split_whitespace().collect();
            let bytes =
                base64::engine::general_purpose::STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
            let bytes = bytes.map_err(|_| bad())?;
            let text = String::from_utf8(bytes).map_err(|_| bad())?;
            let (user, password) = text.split_once(':').ok_or_else(bad)?;
            let password = password.trim_end_matches('\0').to_owned();
            return Ok(Self(match (user, password.is_empty()) {
                ("", true) => Secret::None,
                ("", false) => Secret::IdentityToken(password),
                _ => Secret::Basic(user.to_owned(), password),
            }));
        }
        Ok(Self::anonymous())
    }
}

/// A `WWW-Authenticate` challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    /// A token issued by `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
        scope: Option<String>,
    },
}

impl Challenge {
    /// The challenge in a response; `Bearer` is preferred if there are several.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let all = headers.get_all(WWW_AUTHENTICATE).iter();
        let all = all.filter_map(|value| Self::parse(&String::from_utf8_lossy(value.as_bytes())));
        all.min_by_key(|challenge| *challenge == Self::Basic)
    }

    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.trim().split_once([' ', '\t', ',', ';']).unwrap_or((text.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        let mut parameters = scheme.eq_ignore_ascii_case("bearer").then(|| parameters(rest))?;
        let realm = parameters.remove("realm")?;
        Some(Self::Bearer { realm, service: parameters.remove("service"), scope: parameters.remove("scope") })
    }
}

/// `name=value` and `name="value"`, separated by commas, up to the next challenge.
fn parameters(mut text: &str) -> HashMap<String, String> {
    let mut found = HashMap::new();
    while let Some((name, rest)) = text.split_once('=') {
        let name = name.trim_matches([' ', '\t', ',']);
        if name.contains(' ') {
            break;
        }
        let (value, after) = match rest.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let (mut value, mut chars) = (String::new(), quoted.char_indices());
                let mut end = quoted.len();
                while let Some((at, c)) = chars.next() {
                    match c {
                        '"' => {
                            end = at + 1;
                            break;
                        }
                        '\\' => value.extend(chars.next().map(|(_, c)| c)),
                        c => value.push(c),
                    }
                }
                (value, &quoted[end..])
            }
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                (rest[..end].trim().to_owned(), &rest[end..])
            }
        };
        found.insert(name.to_ascii_lowercase(), value);
        text = after;
    }
    found
}

/// The realm of a challenge is not a URL.
#[derive(Debug, thiserror::Error)]
#[error("invalid token realm {realm:?}: {source}")]
pub(super) struct InvalidRealm {
    realm: String,
    source: UrlError,
}

/// Builds a token request: its URL, and the form body if it is a POST.
pub(super) fn token_request(
    method: &Method,
    realm: &str,
    service: Option<&str>,
    scope: &str,
    secret: &Secret,
) -> Result<(Url, Option<String>), InvalidRealm> {
    let mut url = Url::parse(realm).map_err(|source| InvalidRealm { realm: realm.to_owned(), source })?;
    let mut fields: Vec<(&str, &str)> = service.map(|service| ("service", service)).into_iter().collect();
    let (grant_type, grant): (&str, Vec<(&str, &str)>) = match (secret, method == Method::POST) {
        (Secret::IdentityToken(token), true) => ("refresh_token", vec![("refresh_token", token.as_str())]),
        (Secret::Basic(user, password), true) => {
            ("password", vec![("username", user.as_str()), ("password", password.as_str())])
        }
        _ => {
            fields.extend(scope.split(' ').map(|scope| ("scope", scope)));
            url.query_pairs_mut().extend_pairs(fields);
            return Ok((url, None));
        }
    };
    fields.extend([("scope", scope), ("grant_type", grant_type), ("client_id", "isopod")]);
    fields.extend(grant);
    // A form is encoded like a query.
    let mut form = url.clone();
    form.set_query(None);
    form.query_pairs_mut().extend_pairs(fields);
    Ok((url, Some(form.query().unwrap_or_default().to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn www_authenticate_challenges_are_parsed() {
        let of = |lines: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(WWW_AUTHENTICATE, line.parse().unwrap());
            }
            Challenge::of(&headers)
        };
        let bearer = |realm: &str, service: Option<&str>, scope: Option<&str>| {
            let own = |text: Option<&str>| text.map(str::to_owned);
            Some(Challenge::Bearer { realm: realm.to_owned(), service: own(service), scope: own(scope) })
        };
        let docker = r#"Bearer realm="https://auth.example/token",service="registry", scope="repository:a/b:pull,push""#;
        let wanted = bearer("https://auth.example/token", Some("registry"), Some("repository:a/b:pull,push"));
        assert_eq!(of(&[docker]), wanted);
        assert_eq!(of(&["Basic realm=x", docker]), wanted);
        assert_eq!(of(&["basic realm=\"a, b\""]), Some(Challenge::Basic));
        assert_eq!(of(&[r#"bearer service=x, Realm="a\"b""#]), bearer("a\"b", Some("x"), None));
        let both = "Bearer\trealm=a,\tservice=s, Bearer realm=b,service=t";
        assert_eq!(of(&[both]), bearer("a", Some("s"), None));
        assert_eq!(of(&["Basic realm=\"Z\u{fc}rich\""]), Some(Challenge::Basic));
        for nothing in ["Bearer service=x", "Negotiate", "", "Bearer realm"] {
            assert_eq!(of(&[nothing]), None, "{nothing}");
        }
    }

    #[test]
    fn token_request_uses_a_query_or_a_refresh_token_form() {
        let request = |method, secret| {
            token_request(&method, "https://a.example/t?x=1", Some("r s"), "repository:a:pull", &secret)
                .unwrap()
        };
        let (url, form) = request(Method::GET, Secret::None);
        assert_eq!(url.as_str(), "https://a.example/t?x=1&service=r+s&scope=repository%3Aa%3Apull");
        assert_eq!(form, None);
        let (url, form) = request(Method::POST, Secret::IdentityToken("a&b".into()));
        assert_eq!(url.as_str(), "https://a.example/t?x=1");
        let fields = "service=r+s&scope=repository%3Aa%3Apull&grant_type=refresh_token&client_id=isopod&refresh_token=a%26b";
        assert_eq!(form.as_deref(), Some(fields));
    }

    #[test]
    fn the_auth_field_may_be_wrapped_or_lack_a_user() {
        let secret = |auth: &str| {
            Credentials::from_cri(Some(&AuthConfig { auth: auth.into(), ..AuthConfig::default() })).unwrap().0
        };
        assert!(secret("dXNlcjpz\nZWNyZXQ=\n") == Secret::Basic("user".into(), "secret".into()));
        assert!(secret("OnQ=") == Secret::IdentityToken("t".into()) && secret("Og==") == Secret::None);
    }
}
