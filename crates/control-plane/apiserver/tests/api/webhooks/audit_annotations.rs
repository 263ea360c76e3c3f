//! Audit annotations of webhooks.

use isopod_api::{Value, json};
use isopod_apiserver::audit;

use super::server::{Hook, Reply, patch};
use super::{MAPS, MUTATING, VALIDATING, configure, created, map, message, rule, webhook};
use crate::support::{Caller, guarded_server_with};

#[tokio::test]
async fn mutations_and_failed_open_calls_are_recorded_as_audit_annotations() {
    let hook = Hook::start(&["127.0.0.1"], |path, _| match path {
        "/away" => Reply::Raw(http::StatusCode::NOT_FOUND, "", Vec::new()),
        _ => match patch(&json!([{"op": "add", "path": "/data/hidden", "value": "value"}])) {
            Reply::Review(mut response) => {
                response["auditAnnotations"] = json!({"why": "because", "no key": "x"});
                Reply::Review(response)
            }
            other => other,
        },
    });
    let hook = hook.await;
    for (level, shows_patch) in [("Metadata", false), ("Request", true)] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let policy = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{{level: {level}}}]\n");
        let log = audit::log::Config { path: path.clone(), ..audit::log::Config::default() };
        let policy = audit::parse_policy(&policy).unwrap();
        let server = guarded_server_with(|config| {
            config.audit = Some(audit::Config { policy, log: Some(log), webhook: None })
        })
        .await;
        let caller = Caller::new(&server);
        let maps = rule(&["CREATE"], "/configmaps");
        let webhooks = json!([
            webhook("change", &hook.client("/change"), &maps, json!({})),
            webhook("away", &hook.client("/away"), &maps, json!({"failurePolicy": "Ignore"})),
        ]);
        configure(&caller, MUTATING, "all", webhooks).await;
        created(&caller, MAPS, &map("a", "k", "v")).await;
        server.flush_audit();
        let text = std::fs::read_to_string(&path).unwrap();
        let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let is_answer = |event: &&Value| {
            event["objectRef"]["resource"] == "configmaps" && event["stage"] == "ResponseComplete"
        };
        let event = events.iter().find(is_answer).unwrap();
        let noted = &event["annotations"];
        assert_eq!(noted["change.example.com/why"], "because");
        assert_eq!(noted["change.example.com/no key"], json!(null));
        let change = noted["mutation.webhook.admission.k8s.io/round_0_index_0"].as_str().unwrap();
        assert_eq!(change, r#"{"configuration":"all","webhook":"change.example.com","mutated":true}"#);
        assert_eq!(
            noted["failed-open.mutation.webhook.admission.k8s.io/round_0_index_1"],
            "away.example.com"
        );
        assert_eq!(noted["patch.webhook.admission.k8s.io/round_0_index_0"].is_string(), shows_patch);
        server.stop();
    }
}

/// A denial may quote the Secret, so its message goes to the client but not to the audit log.
#[tokio::test]
async fn denial_message_for_a_secret_is_not_audited() {
    let hook = Hook::start(&["127.0.0.1"], |_, request| {
        let message = format!("never {}", request["object"]["data"]);
        Reply::Review(json!({"allowed": false, "status": {"code": 403, "message": message}}))
    });
    let hook = hook.await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let log = audit::log::Config { path: path.clone(), ..audit::log::Config::default() };
    let config = audit::Config { policy: Default::default(), log: Some(log), webhook: None };
    let server = guarded_server_with(|server| server.audit = Some(config)).await;
    let caller = Caller::new(&server);
    let secrets = rule(&["CREATE"], "/secrets");
    configure(
        &caller,
        VALIDATING,
        "judge",
        json!([webhook("judge", &hook.client("/"), &secrets, json!({}))]),
    )
    .await;
    let refused = caller.post("/api/v1/namespaces/default/secrets", &map("s", "k", "aGlkZGVu")).await;
    assert!(refused.code == 403 && message(&refused).contains("aGlkZGVu"), "{}", refused.body);
    server.flush_audit();
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains("\"code\":403") && !text.contains("aGlkZGVu"), "{text}");
    server.stop();
}
