//! Gives the same responses, paths and proxy settings to this client and to Go's `net/http`.

use std::process::Command;

use super::samples::{self, RESPONSES, TARGETS};
use super::{Proxies, needs_length, request_target};

const ENVIRONMENT: [(&str, &str); 3] = [
    ("HTTPS_PROXY", "secure.test:3128"),
    ("http_proxy", "http://user:password@plain.test:8080"),
    ("NO_PROXY", " a.test, .b.test,*.c.test,10.0.0.0/8,192.0.2.1,d.test:5000,[2001:db8::1]:80,E.test"),
];
/// Only the choice of a proxy is asked for; nothing connects to these.
const URLS: &str = "https://x.test http://x.test https://a.test https://x.a.test https://xa.test https://b.test \
    https://x.b.test https://c.test https://x.c.test https://10.1.2.3 https://192.0.2.1:1 https://192.0.2.2 \
    http://d.test:5000 http://d.test http://[2001:db8::1] http://[2001:db8::1]:81 https://e.TEST http://localhost:1 \
    http://127.1.2.3 http://[::1]";

/// Runs `testdata/client.go` with commands, and returns its answers.
fn go(commands: &[(&str, String, String)]) -> Vec<String> {
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools");
    let output = Command::new(format!("{tools}/go/bin/go"))
        .args(["run", concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/client.go")])
        .args(commands.iter().flat_map(|(command, argument, _)| [*command, argument.as_str()]))
        .env_clear()
        .envs([
            ("GOCACHE", format!("{tools}/go-cache").as_str()),
            ("CGO_ENABLED", "0"),
            ("GOTOOLCHAIN", "local"),
        ])
        .envs(ENVIRONMENT)
        .output()
        .expect("Go, which `scripts/install-deps compat` installs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn responses_paths_and_proxy_variables_are_read_as_by_go() {
    let proxies = Proxies::read(|name| {
        ENVIRONMENT.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    });
    // A command for Go, its argument, and isopod's answer.
    let mut cases: Vec<(&str, String, String)> = Vec::new();
    for (response, _) in RESPONSES {
        let serve = || samples::serve(samples::expand(response));
        cases.push(("get", format!("http://{}", serve()), samples::get(serve()).await));
        cases.push(("get", format!("http://{}", serve()), samples::get_pooled(serve()).await));
    }
    for (path, _) in TARGETS {
        cases.push((
            "target",
            path.bytes().map(|byte| format!("{byte:02x}")).collect(),
            request_target(path),
        ));
    }
    for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
        cases.push(("length", method.to_owned(), needs_length(&method.parse().unwrap()).to_string()));
    }
    for url in URLS.split_whitespace() {
        let proxy = proxies.of(&url.parse().unwrap());
        let proxy = proxy.map(|proxy| format!("{}:{}", proxy.host_str().unwrap(), proxy.port().unwrap()));
        cases.push(("proxy", url.to_owned(), proxy.unwrap_or_else(|| "direct".to_owned())));
    }
    let answers = go(&cases);
    assert_eq!(answers.len(), cases.len());
    let different: Vec<_> = cases.iter().zip(&answers).filter(|(case, answer)| case.2 != **answer).collect();
    assert!(different.is_empty(), "isopod, then Go: {different:#?}");
}
