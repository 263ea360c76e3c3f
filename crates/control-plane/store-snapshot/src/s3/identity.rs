//! Whose keys sign a request: fixed ones, or temporary ones that a role's service hands out.
//!
//! A service gets one attempt of a few seconds, so that a wrong address is a quick error.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderName, Method};
use isopod_http_connection::client::{Client, Proxies, Request, Settings, Url};
use serde::{Deserialize, Serialize};

use super::error::explain;
use super::profiles::KeysFile;
use super::{Error, sign, xml};
use crate::secret::Secret;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The agents of containers and the metadata service are on this machine or its hypervisor.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The agents of ECS and EKS, which may get a token over plain HTTP.
const CONTAINER_AGENTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];
const METADATA_TOKEN: HeaderName = HeaderName::from_static("x-aws-ec2-metadata-token");
const METADATA_TOKEN_LIFE: HeaderName = HeaderName::from_static("x-aws-ec2-metadata-token-ttl-seconds");

/// S3 credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    /// The access key ID.
    pub access_key: String,
    /// The secret access key, which signs requests and is never sent.
    pub secret_key: Secret,
    /// The session token of temporary credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<Secret>,
}

/// A source of temporary credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Role {
    /// STS exchanges an OIDC token for them.
    WebIdentity {
        /// The URL of STS.
        endpoint: String,
        /// The role to assume.
        role_arn: String,
        /// The name in AWS's logs.
        session_name: String,
        /// The token, which is read at each use.
        token_file: PathBuf,
    },
    /// The agent of ECS or of EKS Pod Identity has them.
    Container {
        /// Where to get them.
        url: String,
        /// The `Authorization` header.
        token: Option<Secret>,
        /// The same in a file, which takes precedence.
        token_file: Option<PathBuf>,
    },
    /// EC2's instance metadata service has them.
    Instance {
        /// Its URL.
        endpoint: String,
    },
}

/// What signs the requests to a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredIdentity", into = "StoredIdentity")]
pub enum Identity {
    /// Fixed keys.
    Keys(Credentials),
    /// Those that a file has at the time of the request.
    File {
        /// The file.
        source: KeysFile,
        /// What it had at first, for a server that lacks it.
        copy: Credentials,
    },
    /// Temporary ones.
    Role(Role),
}

impl Identity {
    /// A warning for a schedule that stores these credentials, if they will expire.
    #[must_use]
    pub fn expiry_warning(&self) -> Option<&'static str> {
        match self {
            Self::Keys(Credentials { session_token: Some(_), .. }) => Some(
                "the S3 credentials have a session token, so the schedule fails once that token expires: use \
                 long-term keys, a role, or a credentials file that you renew",
            ),
            Self::File { copy: Credentials { session_token: Some(_), .. }, .. } => Some(
                "the S3 credentials have a session token, so the schedule fails unless you renew their file \
                 before that token expires",
            ),
            _ => None,
        }
    }
}

impl From<Credentials> for Identity {
    fn from(keys: Credentials) -> Self {
        Self::Keys(keys)
    }
}

/// A role has empty keys beside it, so that a release without roles can still read a schedule and start.
#[derive(Serialize, Deserialize)]
struct StoredIdentity {
    #[serde(flatten)]
    keys: Credentials,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<Role>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<KeysFile>,
}

impl From<StoredIdentity> for Identity {
    fn from(stored: StoredIdentity) -> Self {
        match stored {
            StoredIdentity { role: Some(role), .. } => Self::Role(role),
            StoredIdentity { file: Some(source), keys, .. } => Self::File { source, copy: keys },
            StoredIdentity { keys, .. } => Self::Keys(keys),
        }
    }
}

impl From<Identity> for StoredIdentity {
    fn from(identity: Identity) -> Self {
        match identity {
            Identity::Keys(keys) => Self { keys, role: None, file: None },
            Identity::File { source, copy } => Self { keys: copy, role: None, file: Some(source) },
            Identity::Role(role) => {
                let keys = Credentials {
                    access_key: String::new(),
                    secret_key: String::new().into(),
                    session_token: None,
                };
                Self { keys, role: Some(role), file: None }
            }
        }
    }
}

impl Role {
    /// Asks the role's service for credentials. `settings` are those for the bucket.
    pub(super) async fn credentials(&self, settings: Settings) -> Result<Credentials, Error> {
        let fetched = tokio::time::timeout(TIMEOUT, self.fetch(settings)).await;
        let role = match self {
            Self::WebIdentity { .. } => "the web identity",
            Self::Container { .. } => "the container",
            Self::Instance { .. } => "the instance role",
        };
        let fetched = fetched.unwrap_or(Err(Error::InvalidResponse("the request timed out")));
        fetched.map_err(|source| Error::Credentials { role, source: Box::new(source) })
    }

    async fn fetch(&self, settings: Settings) -> Result<Credentials, Error> {
        let local = Settings {
            proxies: Proxies::default(),
            connect_timeout: LOCAL_CONNECT_TIMEOUT,
            ..settings.clone()
        };
        match self {
            Self::WebIdentity { endpoint, role_arn, session_name, token_file } => {
                let token = read_token(token_file).await?;
                let form = [
                    ("Action", "AssumeRoleWithWebIdentity"),
                    ("Version", "2011-06-15"),
                    ("RoleArn", role_arn.as_str()),
                    ("RoleSessionName", session_name.as_str()),
                    ("WebIdentityToken", token.as_str()),
                ];
                let form = sign::query(&form.map(|(name, value)| (name.to_owned(), value.to_owned())));
                let request = Request { body: form.into(), ..Request::new(Method::POST, parse(endpoint)?) };
                let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")?;
                let answer = text(&Client::new(settings), request).await?;
                keys(|name| xml::value(&answer, name), "SessionToken")
            }
            Self::Container { url, token, token_file } => {
                let mut request = Request::new(Method::GET, parse(url)?);
                if !is_container_agent(&request.url) {
                    return Err(Error::Flag(
                        "plain HTTP is allowed only to loopback and to the agents of ECS and EKS",
                    ));
                }
                let token = match token_file {
                    Some(path) => Some(read_token(path).await?),
                    None => token.as_ref().map(|token| token.reveal().to_owned()),
                };
                if let Some(token) = token {
                    request = request.header(AUTHORIZATION, &token)?;
                }
                from_json(&text(&Client::new(local), request).await?)
            }
            Self::Instance { endpoint } => of_instance(&Client::new(local), endpoint).await,
        }
    }
}

/// Uses IMDSv2, or IMDSv1 if the service refuses to issue a token.
async fn of_instance(client: &Client, endpoint: &str) -> Result<Credentials, Error> {
    let url = |path: &str| parse(&format!("{}/latest/{path}", endpoint.trim_end_matches('/')));
    let request = Request::new(Method::PUT, url("api/token")?).header(METADATA_TOKEN_LIFE, "21600")?;
    let token = match text(client, request).await {
        Err(Error::Answered { status, .. }) if matches!(status.as_u16(), 403..=405) => None,
        answer => Some(answer?),
    };
    let get = |role: &str| -> Result<Request, Error> {
        let request = Request::new(Method::GET, url(&format!("meta-data/iam/security-credentials/{role}"))?);
        match &token {
            Some(token) => Ok(request.header(METADATA_TOKEN, token.trim())?),
            None => Ok(request),
        }
    };
    let roles = text(client, get("")?).await?;
    let role = roles.split_whitespace().next().ok_or(Error::InvalidResponse("the instance has no role"))?;
    from_json(&text(client, get(role)?).await?)
}

fn is_container_agent(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let is_loopback =
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    url.scheme() == "https" || is_loopback || host == "localhost" || CONTAINER_AGENTS.contains(&host)
}

fn parse(url: &str) -> Result<Url, Error> {
    Url::parse(url).map_err(|_| Error::Flag("its endpoint is not a valid URL"))
}

async fn read_token(path: &Path) -> Result<String, Error> {
    let text = tokio::fs::read_to_string(path).await;
    Ok(text.map_err(|error| Error::File("failed to read the token file", error))?.trim().to_owned())
}

/// The body of a successful response. A redirect is not followed, since the request has a token.
async fn text(client: &Client, request: Request) -> Result<String, Error> {
    let mut response = client.send(request).await?;
    let body = String::from_utf8_lossy(&response.bytes(RESPONSE_BYTES_MAX).await?).into_owned();
    if response.status.is_success() { Ok(body) } else { Err(explain(response.status, &body)) }
}

fn from_json(text: &str) -> Result<Credentials, Error> {
    let document: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    keys(|name| document[name].as_str().filter(|value| !value.is_empty()).map(str::to_owned), "Token")
}

fn keys(field: impl Fn(&str) -> Option<String>, token_field: &str) -> Result<Credentials, Error> {
    let (Some(access_key), Some(secret_key)) = (field("AccessKeyId"), field("SecretAccessKey")) else {
        return Err(Error::InvalidResponse("the response has no keys"));
    };
    Ok(Credentials {
        access_key,
        secret_key: secret_key.into(),
        session_token: field(token_field).map(Into::into),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_stored_in_the_form_that_earlier_releases_read() {
        let released = r#"{"accessKey":"A","secretKey":"S"}"#;
        let keys: Identity = serde_json::from_str(released).unwrap();
        assert!(matches!(&keys, Identity::Keys(keys) if keys.access_key == "A"));
        assert_eq!(serde_json::to_string(&keys).unwrap(), released);
        let role = Identity::Role(Role::Instance { endpoint: "e".into() });
        let stored = serde_json::to_string(&role).unwrap();
        assert_eq!(serde_json::from_str::<Identity>(&stored).unwrap(), role);
        assert_eq!(serde_json::from_str::<Credentials>(&stored).unwrap().access_key, "");
        let copy: Credentials = serde_json::from_str(released).unwrap();
        let file = Identity::File {
            source: KeysFile { path: "/k".into(), profile: "p".into() },
            copy: copy.clone(),
        };
        let stored = serde_json::to_string(&file).unwrap();
        assert_eq!(serde_json::from_str::<Identity>(&stored).unwrap(), file);
        assert_eq!(serde_json::from_str::<Credentials>(&stored).unwrap(), copy);
    }

    #[test]
    fn a_containers_token_travels_in_the_clear_only_on_this_machine() {
        let allows = |url: &str| is_container_agent(&url.parse().unwrap());
        assert!(
            ["https://a.test", "http://127.0.0.9:1/a", "http://[::1]", "http://localhost"]
                .into_iter()
                .all(allows)
        );
        assert!(!["http://a.test", "http://192.0.2.1", "http://127.0.0.1.a.test"].into_iter().any(allows));
    }
}
