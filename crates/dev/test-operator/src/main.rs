//! A typical kube-rs operator: a CRD derived from a type, and a controller that reconciles its objects and cleans up
//! after them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::finalizer::{self, Event, finalizer};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::watcher;
use kube::{Client, CustomResource, CustomResourceExt as _, Resource as _, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Whom to greet, and how.
#[derive(Clone, Debug, CustomResource, Deserialize, JsonSchema, Serialize)]
#[kube(group = "example.com", version = "v1", kind = "Greeting", namespaced)]
#[kube(status = "GreetingStatus", shortname = "hi", category = "all", selectable = ".spec.whom")]
#[kube(printcolumn = r#"{"name": "Whom", "type": "string", "jsonPath": ".spec.whom"}"#)]
#[kube(printcolumn = r#"{"name": "Greeted", "type": "integer", "jsonPath": ".status.greeted"}"#)]
#[kube(scale(spec_replicas_path = ".spec.times", status_replicas_path = ".status.greeted"))]
struct GreetingSpec {
    /// Who is greeted.
    whom: String,
    #[serde(default = "once")]
    times: u8,
    tone: Option<Tone>,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
enum Tone {
    Loud,
    Soft,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct GreetingStatus {
    greeted: u8,
}

fn once() -> u8 {
    1
}

/// A ConfigMap that greets, and goes with its Greeting.
async fn greet(client: &Client, greeting: &Greeting) -> Result<Action, kube::Error> {
    let namespace = greeting.namespace().unwrap_or_default();
    let (name, spec) = (greeting.name_any(), &greeting.spec);
    let text = format!("hello {}", spec.whom).repeat(spec.times.into());
    let text = if spec.tone == Some(Tone::Loud) { text.to_uppercase() } else { text };
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "ownerReferences": [greeting.controller_owner_ref(&())]}, "data": {"text": text}});
    let applied = PatchParams::apply("greeter").force();
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), &namespace);
    maps.patch(&name, &applied, &Patch::Apply(&map)).await?;
    let status =
        json!({"apiVersion": "example.com/v1", "kind": "Greeting", "status": {"greeted": spec.times}});
    let greetings: Api<Greeting> = Api::namespaced(client.clone(), &namespace);
    greetings.patch_status(&name, &applied, &Patch::Apply(&status)).await?;
    Ok(Action::await_change())
}

/// Notes who is greeted no longer.
async fn part(client: &Client, greeting: &Greeting) -> Result<Action, kube::Error> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), &greeting.namespace().unwrap_or_default());
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "farewells"},
        "data": {greeting.name_any(): format!("farewell {}", greeting.spec.whom)}});
    let applied = PatchParams::apply(&format!("greeter-{}", greeting.name_any()));
    maps.patch("farewells", &applied, &Patch::Apply(&map)).await?;
    Ok(Action::await_change())
}

async fn reconcile(
    greeting: Arc<Greeting>,
    client: Arc<Client>,
) -> Result<Action, finalizer::Error<kube::Error>> {
    let greetings: Api<Greeting> =
        Api::namespaced((*client).clone(), &greeting.namespace().unwrap_or_default());
    finalizer(&greetings, "example.com/farewell", greeting, |event| async {
        match event {
            Event::Apply(greeting) => greet(&client, &greeting).await,
            Event::Cleanup(greeting) => part(&client, &greeting).await,
        }
    })
    .await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::try_default().await?;
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let applied = PatchParams::apply("greeter").force();
    definitions.patch(Greeting::crd_name(), &applied, &Patch::Apply(Greeting::crd())).await?;
    await_condition(definitions, Greeting::crd_name(), conditions::is_crd_established()).await?;
    println!("the kind is served");
    Controller::new(Api::<Greeting>::all(client.clone()), watcher::Config::default())
        .owns(Api::<ConfigMap>::all(client.clone()), watcher::Config::default())
        .run(reconcile, |_, _, _| Action::requeue(Duration::from_secs(1)), Arc::new(client))
        .for_each(|done| async move { println!("{done:?}") })
        .await;
    Ok(())
}
