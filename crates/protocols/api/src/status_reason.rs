//! The machine-readable `reason` of a `Status`.

use std::fmt;

macro_rules! reasons {
    ($($name:ident),* $(,)?) => {
        /// Why a request failed. Each variant is named as upstream's `StatusReason` is on the wire.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub enum Reason {
            /// No reason is given.
            #[default]
            Unknown,
            $(#[doc = concat!("`", stringify!($name), "`.")] $name,)*
            /// A reason of a webhook or an extension API server. Build it with `From<&str>`.
            Other(Box<str>),
        }

        impl Reason {
            /// The reason as it is on the wire.
            pub fn as_str(&self) -> &str {
                match self {
                    Self::Unknown => "",
                    $(Self::$name => stringify!($name),)*
                    Self::Other(text) => text,
                }
            }
        }

        impl From<&str> for Reason {
            fn from(text: &str) -> Self {
                match text {
                    "" => Self::Unknown,
                    $(stringify!($name) => Self::$name,)*
                    other => Self::Other(other.into()),
                }
            }
        }
    };
}

reasons![
    Unauthorized,
    Forbidden,
    NotFound,
    AlreadyExists,
    Conflict,
    Gone,
    Invalid,
    ServerTimeout,
    StorageReadError,
    InsufficientStorage,
    Timeout,
    TooManyRequests,
    BadRequest,
    MethodNotAllowed,
    NotAcceptable,
    RequestEntityTooLarge,
    UnsupportedMediaType,
    InternalError,
    Expired,
    ServiceUnavailable
];

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_round_trips() {
        for (text, reason) in [
            ("", Reason::Unknown),
            ("Conflict", Reason::Conflict),
            ("PolicyDenied", Reason::Other("PolicyDenied".into())),
        ] {
            assert_eq!(Reason::from(text), reason);
            assert_eq!(reason.as_str(), text);
        }
    }
}
