//! Serving the web console.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::support::{Caller, guarded_server_with};

#[tokio::test]
async fn console_can_be_disabled_and_its_tokens_need_a_client_certificate() {
    for on in [true, false] {
        let server = guarded_server_with(|config| config.console = on).await;
        let caller = Caller::of(&server, "jane", &[]);
        let page = caller.get("/console/").await;
        assert_eq!(page.code, if on { 200 } else { 403 }, "{}", page.body);
        // A client without a certificate has nothing to exchange.
        let token = caller.send("POST", "/console/token", &[], Vec::new()).await;
        assert_eq!(token.code, if on { 400 } else { 405 }, "{}", token.body);
        // Requests from browser pages are rejected outright.
        for header in [("origin", "https://10.0.0.1:6443"), ("sec-fetch-site", "same-origin")] {
            let refused = caller.send("POST", "/console/token", &[header], Vec::new()).await;
            let why = refused.body["message"].as_str().unwrap();
            assert_eq!(why.starts_with("pages get no tokens"), on, "{why}");
        }
        server.stop();
    }
}
