//! The Warning events of Ingresses, whose status has no conditions.

use crate::hosts::Pattern;
use crate::item::{Item, Kind};
use isopod_api::keys::SHARE_HOSTS_WITH;
use isopod_api::view::View;
use isopod_api::view::core::ObjectReference;
use isopod_rules::messages::ingress::{AUTH_SECRET, HOST_TAKEN, NO_MAIN_INGRESS, NOBODY_LOGS_IN};

/// The reason of the warning about a TLS Secret that does not exist or is unusable.
pub const CERTIFICATE_MISSING: &str = "CertificateMissing";

/// The requests of an Ingress that fail because of its rules or annotations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FailedRequests {
    /// Those for some hosts, paths or Services.
    Some,
    /// Every request.
    All,
}

/// A Warning event that an object should get.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Warning {
    /// Namespace of the object.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// The event's reason.
    pub reason: &'static str,
    /// The event's message.
    pub text: String,
    /// `None` if the routing table serves all requests regardless.
    pub failed_requests: Option<FailedRequests>,
}

impl Warning {
    pub(crate) fn on(item: &Item<'_>, reason: &'static str, text: String) -> Self {
        let (namespace, name) = (item.namespace().to_owned(), item.name().to_owned());
        Self { namespace, name, uid: item.meta.uid().to_owned(), reason, text, failed_requests: None }
    }

    /// The object that gets the event, which is of this kind.
    #[must_use]
    pub fn object(&self, kind: Kind) -> ObjectReference {
        let group = match kind {
            Kind::Ingress | Kind::IngressClass => "networking.k8s.io",
            _ => "gateway.networking.k8s.io",
        };
        ObjectReference::default()
            .with(ObjectReference::API_VERSION, format!("{group}/v1"))
            .with(ObjectReference::KIND, kind.name())
            .with(ObjectReference::NAMESPACE, &self.namespace)
            .with(ObjectReference::NAME, &self.name)
            .with(ObjectReference::UID, &self.uid)
    }
}

/// Why a basic authentication Secret is unusable for some or all of its users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordProblem {
    /// It does not exist.
    Missing,
    /// It lists no user.
    NoUsers,
    /// Some user's password hash has an unsupported format.
    UnsupportedHash,
}

/// Why a path of a canary gets no requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CanaryProblem {
    NoService,
    NoMain,
    OlderCanary,
    OtherRestrictions,
}

/// What an object cannot have on a host that another namespace owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HostProblem {
    /// Anything.
    NotShared,
    /// This path.
    Path(String),
    /// A restriction of the whole host.
    Restriction,
    AppRoot,
    /// Its TLS connections.
    Stream,
    Certificate,
}

impl HostProblem {
    /// The message of an event or a condition. It does not name the other namespace.
    pub(crate) fn text(&self, host: &Pattern) -> String {
        let effect: &str = match self {
            Self::NotShared => {
                &format!("it is not served, since the owner's {SHARE_HOSTS_WITH} excludes this namespace")
            }
            Self::Path(path) => &format!("an older rule takes requests for {path}"),
            Self::Restriction => "access restrictions apply only to the paths of this namespace",
            Self::AppRoot => "app-root is ignored",
            Self::Stream => "its TLS connections are not forwarded",
            Self::Certificate => "this certificate is used only if the host has no other",
        };
        HOST_TAKEN.fill([host, &effect])
    }
}

/// What is wrong with an Ingress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The TLS Secret of this name.
    CertificateMissing(String),
    /// The TLS Secret of this name exists, but does not load.
    CertificateUnusable(String),
    /// These access annotations are not implemented.
    Unenforceable(Vec<String>),
    /// A backend Service has an access annotation.
    RestrictedService { service: String, annotation: String },
    /// An implemented access annotation has a value that is not.
    Invalid { annotation: &'static str, expected: &'static str },
    /// The `auth-secret` of this name.
    Passwords(String, PasswordProblem),
    /// These annotations are not implemented, and restrict nobody.
    Ignored(Vec<String>),
    /// An annotation has an invalid value, which is ignored.
    Malformed { annotation: &'static str, expected: &'static str },
    /// An annotation has a value that is not implemented, and that requests cannot be served without.
    Unservable { annotation: &'static str, expected: &'static str },
    /// This path does not compile.
    Regex(String),
    /// More than this many paths are regular expressions.
    TooManyRegexes(usize),
    /// TLS is not passed through for this host.
    Passthrough(String),
    /// This host and path of a canary get no requests.
    Canary(String, CanaryProblem),
    /// Another namespace owns this host.
    Host(Pattern, HostProblem),
}

impl Problem {
    fn failed_requests(&self) -> Option<FailedRequests> {
        match self {
            Self::Unenforceable(_) | Self::Invalid { .. } | Self::Unservable { .. } => {
                Some(FailedRequests::All)
            }
            Self::RestrictedService { .. }
            | Self::Regex(_)
            | Self::TooManyRegexes(_)
            | Self::Host(_, HostProblem::NotShared | HostProblem::Path(_)) => Some(FailedRequests::Some),
            _ => None,
        }
    }

    pub(crate) fn warning(&self, ingress: &Item<'_>) -> Warning {
        const DENIED: &str = "AccessDenied";
        const INVALID: &str = "InvalidAnnotation";
        const PATH: &str = "InvalidPath";
        let (reason, text) = match self {
            Self::CertificateMissing(secret) => (
                CERTIFICATE_MISSING,
                format!(
                    "Secret {secret} is missing, or lacks a certificate and key; clients get a self-signed certificate"
                ),
            ),
            Self::CertificateUnusable(secret) => (
                CERTIFICATE_MISSING,
                format!(
                    "Secret {secret} exists, but its tls.key does not match its tls.crt, or one of them is invalid; \
                     clients get a self-signed certificate"
                ),
            ),
            Self::Unenforceable(keys) => (
                DENIED,
                format!(
                    "All requests are denied: unsupported annotations that may restrict access: {}",
                    keys.join(", ")
                ),
            ),
            Self::RestrictedService { service, annotation } => (
                DENIED,
                format!(
                    "All requests to Service {service} are denied: its unsupported annotation {annotation} may \
                     restrict access"
                ),
            ),
            Self::Invalid { annotation, expected } => {
                (DENIED, format!("All requests are denied: annotation {annotation} must be {expected}"))
            }
            Self::Passwords(secret, problem) => {
                let problem: &str = match problem {
                    PasswordProblem::Missing => &format!("does not exist; {NOBODY_LOGS_IN}"),
                    PasswordProblem::NoUsers => &format!("lists no users; {NOBODY_LOGS_IN}"),
                    PasswordProblem::UnsupportedHash => {
                        "has users who cannot log in: supported password hashes are bcrypt up to cost 14, apr1, \
                         {SHA} and {PLAIN}"
                    }
                };
                ("AuthSecretInvalid", AUTH_SECRET.fill([secret, &problem]))
            }
            Self::Ignored(keys) => {
                ("UnsupportedAnnotation", format!("Unsupported annotations are ignored: {}", keys.join(", ")))
            }
            Self::Malformed { annotation, expected } => {
                (INVALID, format!("An invalid value is ignored: annotation {annotation} must be {expected}"))
            }
            Self::Unservable { annotation, expected } => {
                (INVALID, format!("All requests get status 500: annotation {annotation} must be {expected}"))
            }
            Self::Regex(path) => (
                PATH,
                format!(
                    "Path {path} is not routed: the regular expression is invalid or too large, or uses lookaround or \
                     backreferences"
                ),
            ),
            Self::TooManyRegexes(max) => {
                (PATH, format!("Only the first {max} regular expressions are routed"))
            }
            Self::Passthrough(host) => (
                INVALID,
                format!(
                    "TLS is not passed through for host {host}: ssl-passthrough needs an exact host with the path /"
                ),
            ),
            Self::Host(host, problem) => ("HostConflict", problem.text(host)),
            Self::Canary(path, problem) => {
                let problem = match problem {
                    CanaryProblem::NoService => "its backend is not a Service",
                    CanaryProblem::NoMain => NO_MAIN_INGRESS,
                    CanaryProblem::OlderCanary => "an older canary has the same path",
                    CanaryProblem::OtherRestrictions => {
                        "its access annotations differ from the main Ingress's"
                    }
                };
                ("CanaryIgnored", format!("The canary gets no requests for {path}: {problem}"))
            }
        };
        Warning { failed_requests: self.failed_requests(), ..Warning::on(ingress, reason, text) }
    }
}
