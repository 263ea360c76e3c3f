//! `matchConditions`: CEL expressions that decide whether a webhook is called.

use isopod_api::{Value, json};

use super::server::{Hook, deny};
use super::{GROUP, MAPS, MUTATING, VALIDATING, cluster, configure, created, map, message, rule, webhook};
use crate::support::Caller;

fn webhook_with_conditions(hook: &Hook, expressions: &[&str], more: Value) -> Value {
    let conditions: Vec<Value> = expressions
        .iter()
        .enumerate()
        .map(|(at, expression)| json!({"name": format!("c{at}"), "expression": expression}))
        .collect();
    let mut webhook = webhook("one", &hook.client("/"), &rule(&["CREATE"], "/configmaps"), more);
    webhook["matchConditions"] = conditions.into();
    json!([webhook])
}

#[tokio::test]
async fn webhook_is_called_only_if_all_match_conditions_hold() {
    let ((server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], |_, _| deny("asked")).await);
    let others = "!('system:nodes' in request.userInfo.groups) && object.metadata.name != 'skipped'";
    let may = "authorizer.group('').resource('configmaps').namespace('default').check('create').allowed()";
    configure(&caller, VALIDATING, "one", webhook_with_conditions(&hook, &[others, may], json!({}))).await;
    assert!(message(&caller.post(MAPS, &map("a", "k", "v")).await).ends_with("asked"));
    created(&caller, MAPS, &map("skipped", "k", "v")).await;
    let node = Caller::of(&server, "me", &["system:masters", "system:nodes"]);
    let passed = node.post(MAPS, &map("b", "k", "v")).await;
    assert_eq!(passed.code, 201, "{}", passed.body);
}

#[tokio::test]
async fn match_condition_error_follows_the_failure_policy() {
    let ((_server, caller), hook) =
        (cluster().await, Hook::start(&["127.0.0.1"], |_, _| deny("asked")).await);
    let fails = "object.data.lacks == 'x'";
    configure(&caller, VALIDATING, "one", webhook_with_conditions(&hook, &[fails], json!({}))).await;
    let failed = caller.post(MAPS, &map("a", "k", "v")).await;
    assert_eq!(failed.code, 403, "{}", failed.body);
    let open =
        json!({"webhooks": webhook_with_conditions(&hook, &[fails], json!({"failurePolicy": "Ignore"}))});
    assert_eq!(caller.patch(&format!("{GROUP}/{VALIDATING}/one"), "merge-patch+json", &open).await.code, 200);
    created(&caller, MAPS, &map("a", "k", "v")).await;
    // A condition that is definitely false wins over one that fails.
    let sure = json!({"webhooks": webhook_with_conditions(&hook, &[fails, "false"], json!({}))});
    assert_eq!(caller.patch(&format!("{GROUP}/{VALIDATING}/one"), "merge-patch+json", &sure).await.code, 200);
    created(&caller, MAPS, &map("b", "k", "v")).await;
    assert!(hook.take("/").is_empty());
}

#[tokio::test]
async fn invalid_match_conditions_are_refused_on_create() {
    let ((_server, caller), hook) =
        (cluster().await, Hook::start(&["127.0.0.1"], |_, _| deny("asked")).await);
    for kind in [MUTATING, VALIDATING] {
        for (expression, why) in [
            ("... [] bad expression", "compilation failed"),
            ("params.x", "compilation failed"),
            ("'text'", "must evaluate to bool"),
            (" ", "Required value"),
        ] {
            let configuration = json!({"metadata": {"name": "one"}, "webhooks": webhook_with_conditions(&hook, &[expression], json!({}))});
            let refused = caller.post(&format!("{GROUP}/{kind}"), &configuration).await;
            let text = message(&refused);
            let place = "webhooks[0].matchConditions[0].expression: ";
            assert!(
                refused.code == 422 && text.contains(place) && text.contains(why),
                "{expression}: {text}"
            );
        }
    }
}
