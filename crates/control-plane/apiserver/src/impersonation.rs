//! Impersonation: acting as the user in a request's `Impersonate-*` headers.
//!
//! The constrained modes of KEP-5284 are tried first. Each needs `impersonate-on:MODE:VERB` on the request's target and
//! `impersonate:MODE` on every part of the identity. The verb `impersonate`, which permits any request, is tried last.
//! Unlike upstream, no decision or mode is cached, so the result never depends on earlier requests.

use isopod_api::identity::{
    GROUP_AUTHENTICATED, GROUP_MASTERS, GROUP_NODES, GROUP_UNAUTHENTICATED, NODE_PREFIX, USER_ANONYMOUS,
    UserInfo,
};
use isopod_api::names::{is_dns1123_label, is_dns1123_subdomain};
use isopod_api::release::Gate;
use isopod_api::status::Status;
use isopod_apiserver_core::verb::Verb;
use isopod_component_server::query::percent_decode;

use crate::authz::attributes::forbidden;
use crate::layers::{Attributes, Decision, Layers};

const AUTHENTICATION: &str = "authentication.k8s.io";
/// The extra key for the node that a service account token is bound to.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
/// The only extra key that authorizers see in the `associated-node` mode. Its values are the requester's keys.
const ASSOCIATED_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";
/// From this many groups or extra values, a constrained mode first asks for all of them at once.
const WILDCARD_FROM: usize = 4;

/// A permitted impersonation.
pub(crate) struct Impersonation {
    /// The user that the request runs as.
    pub(crate) user: UserInfo,
    /// The verb that permitted it, if that belongs to a constrained mode.
    pub(crate) constraint: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    Legacy,
}

impl Mode {
    const IN_ORDER: [Mode; 5] =
        [Mode::AssociatedNode, Mode::ArbitraryNode, Mode::ServiceAccount, Mode::UserInfo, Mode::Legacy];

    /// The name of a constrained mode.
    fn name(self) -> Option<&'static str> {
        match self {
            Mode::AssociatedNode => Some("associated-node"),
            Mode::ArbitraryNode => Some("arbitrary-node"),
            Mode::ServiceAccount => Some("serviceaccount"),
            Mode::UserInfo => Some("user-info"),
            Mode::Legacy => None,
        }
    }

    fn applies(self, requester: &UserInfo, wanted: &UserInfo) -> bool {
        let only_name = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        match self {
            Mode::Legacy => true,
            _ if !Gate::ConstrainedImpersonation.is_on() => false,
            Mode::AssociatedNode => {
                let bound = requester.extra.get(NODE_NAME).map(Vec::as_slice);
                only_name
                    && service_account(requester).is_some()
                    && matches!(bound, Some([own]) if Some(own.as_str()) == node(wanted))
            }
            Mode::ArbitraryNode => only_name && node(wanted).is_some(),
            Mode::ServiceAccount => only_name && service_account(wanted).is_some(),
            Mode::UserInfo => node(wanted).is_none() && service_account(wanted).is_none(),
        }
    }
}

/// The user in a request's `Impersonate-*` headers, if it has any.
pub(crate) fn wanted_user(headers: &http::HeaderMap) -> Result<Option<UserInfo>, Status> {
    let mut user = UserInfo::default();
    for (name, value) in headers {
        let Some(field) = name.as_str().strip_prefix("impersonate-") else { continue };
        // Skipping a header would run the request with the caller's own permissions.
        let value = String::from_utf8(value.as_bytes().to_vec())
            .map_err(|_| Status::bad_request(format!("header {name} is not valid UTF-8")))?;
        match field {
            "user" if user.name.is_empty() => user.name = value,
            "uid" if user.uid.is_empty() => user.uid = value,
            "group" => user.groups.push(value),
            _ => {
                if let Some(key) = field.strip_prefix("extra-") {
                    user.extra.entry(percent_decode(key)).or_default().push(value);
                }
            }
        }
    }
    if user.name.is_empty() && user != UserInfo::default() {
        return Err(Status::bad_request("impersonation of groups, uid or extra requires a user"));
    }
    Ok((!user.name.is_empty()).then_some(user))
}

/// Authorizes `requester` to make `request` as `wanted`. A refusal is that of the first mode that applies.
pub(crate) async fn authorize(
    layers: &Layers,
    requester: &UserInfo,
    wanted: UserInfo,
    request: &Attributes,
) -> Result<Impersonation, Status> {
    let mut refusal = None;
    for mode in Mode::IN_ORDER {
        if !mode.applies(requester, &wanted) {
            continue;
        }
        let check = ModeCheck::new(layers, mode, requester);
        match check.run(&wanted, request).await {
            Ok(()) => {
                let constraint = mode.name().map(|_| check.verb);
                return Ok(Impersonation { user: with_implied_groups(wanted, mode), constraint });
            }
            Err(status) => refusal = refusal.or(Some(status)),
        }
    }
    Err(refusal.unwrap_or_else(|| Status::internal("all impersonation modes failed")))
}

/// The authorization checks of one mode.
struct ModeCheck<'a> {
    layers: &'a Layers,
    mode: Mode,
    requester: UserInfo,
    /// The verb that each part of the identity needs.
    verb: String,
}

impl<'a> ModeCheck<'a> {
    fn new(layers: &'a Layers, mode: Mode, requester: &UserInfo) -> Self {
        let mut requester = requester.clone();
        if mode == Mode::AssociatedNode {
            let keys = std::mem::take(&mut requester.extra).into_keys().collect();
            requester.extra.insert(ASSOCIATED_KEYS.to_owned(), keys);
        }
        let verb = mode.name().map_or_else(|| "impersonate".to_owned(), |name| format!("impersonate:{name}"));
        ModeCheck { layers, mode, requester, verb }
    }

    async fn run(&self, wanted: &UserInfo, request: &Attributes) -> Result<(), Status> {
        if let Some(mode) = self.mode.name() {
            let verb = Verb::from(format!("impersonate-on:{mode}:{}", request.verb).as_str());
            self.require(Attributes { verb, ..request.clone() }).await?;
        }
        let identity = match (self.mode, node(wanted), service_account(wanted)) {
            (Mode::AssociatedNode, ..) => self.on("nodes", "", "*"),
            (Mode::ArbitraryNode, Some(node), _) => self.on("nodes", "", node),
            (_, _, Some((namespace, name))) => {
                Attributes { namespace: namespace.to_owned(), ..self.on("serviceaccounts", "", name) }
            }
            _ => self.on("users", "", &wanted.name),
        };
        self.require(identity).await?;
        if !wanted.uid.is_empty() {
            self.require(self.on("uids", "", &wanted.uid)).await?;
        }
        self.groups(wanted).await?;
        self.extra(wanted).await
    }

    async fn groups(&self, wanted: &UserInfo) -> Result<(), Status> {
        if self.mode != Mode::Legacy {
            for (group, words) in [("", "empty string"), (GROUP_MASTERS, GROUP_MASTERS)] {
                if wanted.in_group(group) {
                    let why = format!("impersonating the {words} group is not allowed");
                    return Err(forbidden(&self.requester, &self.on("groups", "", group), &why));
                }
            }
            if wanted.groups.len() >= WILDCARD_FROM && self.require(self.on("groups", "", "*")).await.is_ok()
            {
                return Ok(());
            }
        }
        for group in &wanted.groups {
            self.require(self.on("groups", "", group)).await?;
        }
        Ok(())
    }

    async fn extra(&self, wanted: &UserInfo) -> Result<(), Status> {
        if self.mode != Mode::Legacy {
            if let Some(why) = wanted.extra.iter().find_map(|(key, values)| extra_refusal(key, values)) {
                return Err(forbidden(&self.requester, &self.on("userextras", "", ""), &why));
            }
            let count: usize = wanted.extra.values().map(Vec::len).sum();
            if count >= WILDCARD_FROM && self.require(self.on("userextras", "*", "*")).await.is_ok() {
                return Ok(());
            }
        }
        for (key, values) in &wanted.extra {
            for value in values {
                self.require(self.on("userextras", key, value)).await?;
            }
        }
        Ok(())
    }

    /// The attributes of this mode's verb on one part of an identity.
    fn on(&self, resource: &str, subresource: &str, name: &str) -> Attributes {
        let is_core = self.mode == Mode::Legacy && !matches!(resource, "uids" | "userextras");
        Attributes {
            verb: Verb::from(self.verb.as_str()),
            group: if is_core { String::new() } else { AUTHENTICATION.to_owned() },
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            subresource: subresource.to_owned(),
            name: name.to_owned(),
            is_resource: true,
            ..Attributes::default()
        }
    }

    async fn require(&self, attributes: Attributes) -> Result<(), Status> {
        match self.layers.authorize(&self.requester, &attributes).await {
            Decision::Allow(_) => Ok(()),
            Decision::Deny(why) | Decision::NoOpinion(why) | Decision::Failed { reason: why, .. } => {
                Err(forbidden(&self.requester, &attributes, &why))
            }
        }
    }
}

/// Why a constrained mode does not permit an extra attribute.
fn extra_refusal(key: &str, values: &[String]) -> Option<String> {
    let in_path = |c: char| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c);
    let is_valid = key.split_once('/').is_some_and(|(domain, path)| {
        is_dns1123_subdomain(domain).is_empty() && !path.is_empty() && path.chars().all(in_path)
    });
    if key.is_empty() {
        Some("impersonating the empty string key in extra is not allowed".to_owned())
    } else if !is_valid {
        Some(format!(
            "impersonating an invalid key in extra is not allowed: {key:?} is not a domain-prefixed path"
        ))
    } else if key.chars().any(|c| c.is_ascii_uppercase()) {
        Some(format!("impersonating a non-lowercase key in extra is not allowed: {key:?}"))
    } else if values.iter().any(String::is_empty) {
        Some("impersonating the empty string value in extra is not allowed".to_owned())
    } else {
        None
    }
}

fn with_implied_groups(mut user: UserInfo, mode: Mode) -> UserInfo {
    if matches!(mode, Mode::AssociatedNode | Mode::ArbitraryNode) {
        user.groups = vec![GROUP_NODES.to_owned()];
    }
    if let Some((namespace, name)) = service_account(&user)
        && user.groups.is_empty()
    {
        user.groups = UserInfo::service_account(namespace, name, "").groups;
    }
    let is_anonymous = user.name == USER_ANONYMOUS || user.in_group(GROUP_UNAUTHENTICATED);
    let group = if is_anonymous { GROUP_UNAUTHENTICATED } else { GROUP_AUTHENTICATED };
    if !user.in_group(group) {
        user.groups.push(group.to_owned());
    }
    user
}

/// The node that a user name denotes, whatever the user's groups.
fn node(user: &UserInfo) -> Option<&str> {
    user.name.strip_prefix(NODE_PREFIX).filter(|name| is_dns1123_subdomain(name).is_empty())
}

/// The service account that a user name denotes, if one could exist under that name.
fn service_account(user: &UserInfo) -> Option<(&str, &str)> {
    user.as_service_account().filter(|(namespace, name)| {
        is_dns1123_label(namespace).is_empty() && is_dns1123_subdomain(name).is_empty()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn impersonation_headers_are_utf8() {
        let user = |name: &[u8]| {
            let name = http::HeaderValue::from_bytes(name).unwrap();
            let headers =
                http::HeaderMap::from_iter([(http::HeaderName::from_static("impersonate-user"), name)]);
            super::wanted_user(&headers).map(|user| user.unwrap().name).map_err(|status| status.code)
        };
        assert_eq!(user("jörg".as_bytes()), Ok("jörg".to_owned()));
        assert_eq!(user(b"j\xf6rg"), Err(400));
    }
}
