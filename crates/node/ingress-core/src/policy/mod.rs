//! What a rule can ask for besides a backend. Annotations and Gateway API filters are both parsed into these types, and
//! the proxy carries them out.

mod auth;
mod cors;
mod rewrite;
mod selection;
mod template;
mod traffic;

pub use auth::{AuthUrl, ExternalAuth};
pub use cors::{Cors, CorsAnswer, CorsDialect};
pub use rewrite::Rewrite;
pub use selection::{Affinity, Canary, CanaryHeader, Session};
pub use template::Template;
pub use traffic::{IdleTimeouts, Mirror, RateLimit, Retry};
