//! Cross-origin resource sharing (CORS).
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_apiserver::{AllowedOrigins, Config, RequestBody};

use crate::support::memory_store::MemoryStore;
use crate::support::{config, guarded_server_on};

#[tokio::test]
async fn only_allowed_origins_get_cors_headers_and_an_unauthenticated_preflight() {
    let origins = AllowedOrigins::new(&[r"//app\.example(:|$)".to_owned()]).unwrap();
    let server =
        guarded_server_on(Config { cors: Some(Arc::new(origins)), ..config() }, MemoryStore::new()).await;
    for (method, path, origin, code, is_allowed) in [
        ("OPTIONS", "/api/v1/pods", "https://app.example:8443", 204, true),
        ("GET", "/api/v1/pods", "https://app.example", 401, true),
        ("GET", "/version", "http://app.example", 200, true),
        ("OPTIONS", "/api/v1/pods", "https://app.example.test", 401, false),
        ("GET", "/version", "https://other.example", 200, false),
    ] {
        let request = http::Request::builder().method(method).uri(path).header("origin", origin);
        let response = Arc::clone(&server).handle(request.body(RequestBody::default()).unwrap()).await;
        let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap());
        assert_eq!(response.status(), code, "{method} {origin}");
        assert_eq!(header("access-control-allow-origin"), is_allowed.then_some(origin));
        assert_eq!(header("access-control-allow-credentials"), is_allowed.then_some("true"));
    }
    server.stop();
}
