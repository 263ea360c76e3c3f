//! Who may do what. With a token, RBAC decides on the resource `repositories`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use isopod_api::identity::UserInfo;
use isopod_api::keys::REGISTRY_GROUP;
use isopod_client::{Clock, SystemClock};
use isopod_component_server::{Action, AuthenticationError, Delegated};

use crate::address::Address;
use crate::error::Error;
use crate::names::Repository;

const RESOURCE: &str = "repositories";

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Pull,
    Push,
    Delete,
    /// Lists the repositories.
    List,
}

/// An authenticated client.
pub(crate) enum Caller<'a> {
    /// On loopback.
    Local,
    /// One that the API server has authorized.
    Reader,
    User(UserInfo, &'a Delegated),
}

impl<'a> Caller<'a> {
    /// A web page can make a browser send requests to loopback, also under a name of its own. A browser names the
    /// page's origin only in some requests, and says in all whether a page made them (Fetch Metadata).
    pub(crate) fn local(headers: &HeaderMap) -> Result<Self, Error> {
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
        let address = host.parse::<Address>().or_else(|_| format!("{host}:80").parse());
        let is_of_page =
            headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none");
        match address.is_ok_and(|address| address.is_loopback()) && !is_of_page {
            true => Ok(Self::Local),
            false => {
                Err(Error::Denied("this registry serves only programs that call it as localhost".to_owned()))
            }
        }
    }

    /// The token is a bearer token or, as `docker login` sends it, the password of any user.
    pub(crate) async fn with_token(headers: &HeaderMap, delegated: &'a Delegated) -> Result<Self, Error> {
        let header = headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok());
        let token = header.and_then(|header| match header.split_once(' ')? {
            (scheme, token) if scheme.eq_ignore_ascii_case("bearer") => Some(token.to_owned()),
            (_, login) => Some(
                String::from_utf8(STANDARD.decode(login.trim()).ok()?).ok()?.split_once(':')?.1.to_owned(),
            ),
        });
        let token = token.filter(|token| !token.trim().is_empty()).ok_or(Error::Unauthorized)?;
        match delegated.owner(token.trim(), SystemClock.now()).await {
            Ok(user) => Ok(Self::User(user, delegated)),
            Err(AuthenticationError::Request(_)) => Err(Error::Unavailable),
            Err(_) => Err(Error::Unauthorized),
        }
    }

    pub(crate) async fn require(&self, verb: Verb, repository: Option<&Repository>) -> Result<(), Error> {
        let (user, delegated) = match self {
            Self::Local => return Ok(()),
            Self::Reader => return if verb == Verb::Pull { Ok(()) } else { Err(Error::Method) },
            Self::User(user, delegated) => (user, delegated),
        };
        let verb = match verb {
            Verb::Pull => "get",
            Verb::Push => "update",
            Verb::Delete => "delete",
            Verb::List => "list",
        };
        let (namespace, name) =
            repository.map(|one| (one.namespace().to_owned(), one.to_string())).unwrap_or_default();
        let refusal = format!("user {:?} cannot {verb} {RESOURCE}.{REGISTRY_GROUP} {name:?}", user.name);
        let action = Action::Object { verb, group: REGISTRY_GROUP, resource: RESOURCE, namespace, name };
        match delegated.allows(user, action, SystemClock.now()).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::Denied(refusal)),
            Err(_) => Err(Error::Unavailable),
        }
    }
}
