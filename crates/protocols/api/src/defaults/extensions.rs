//! Defaults of the groups that serve the API itself: apiextensions.k8s.io, apiregistration.k8s.io,
//! flowcontrol.apiserver.k8s.io, authentication.k8s.io.

use super::{Hook, object, object_or_new, set, set_number, set_text, text};
use crate::{Map, json};

/// Marks a v1beta3 PriorityLevelConfiguration whose zero shares are intentional, since that version cannot omit them.
pub(crate) const PRESERVE_ZERO_SHARES: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";

pub(super) fn hook(package: &str, name: &str) -> Option<Hook> {
    Some(match (package.split('/').next()?, name) {
        ("apiextensions" | "apiregistration", "ServiceReference") => |map| set(map, "port", 443),
        ("apiextensions", "CustomResourceDefinitionSpec") if package == "apiextensions/v1beta1" => {
            spec_v1beta1
        }
        ("apiextensions", "CustomResourceDefinition") => custom_resource_definition,
        ("authentication", "TokenRequestSpec") => |map| set(map, "expirationSeconds", 3600),
        ("flowcontrol", "FlowSchemaSpec") => |map| set_number(map, "matchingPrecedence", 1000),
        ("flowcontrol", "LimitedPriorityLevelConfiguration") if package == "flowcontrol/v1" => |map| {
            set(map, "nominalConcurrencyShares", 30);
            set(map, "lendablePercent", 0);
        },
        ("flowcontrol", "LimitedPriorityLevelConfiguration") if package != "flowcontrol/v1beta3" => {
            |map| set_number(map, "assuredConcurrencyShares", 30)
        }
        ("flowcontrol", "PriorityLevelConfiguration") if package == "flowcontrol/v1beta3" => {
            priority_level_v1beta3
        }
        ("flowcontrol", "ExemptPriorityLevelConfiguration") => |map| {
            set(map, "nominalConcurrencyShares", 0);
            set(map, "lendablePercent", 0);
        },
        ("flowcontrol", "QueuingConfiguration") => |map| {
            for (field, value) in [("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)] {
                set_number(map, field, value);
            }
        },
        _ => return None,
    })
}

fn custom_resource_definition(definition: &mut Map) {
    let spec = object_or_new(definition, "spec");
    set(spec, "conversion", json!({"strategy": "None"}));
    if let Some(names) = object(spec, "names") {
        let kind = text(names, "kind").to_owned();
        if !kind.is_empty() {
            set(names, "singular", kind.to_lowercase());
            set(names, "listKind", format!("{kind}List"));
        }
    }
}

fn spec_v1beta1(spec: &mut Map) {
    set_text(spec, "scope", "Namespaced");
    set(spec, "preserveUnknownFields", true);
    let version = text(spec, "version").to_owned();
    if !version.is_empty() {
        set(spec, "versions", json!([{"name": version, "served": true, "storage": true}]));
    }
    if let Some(conversion) = object(spec, "conversion").filter(|map| text(map, "strategy") == "Webhook") {
        set(conversion, "conversionReviewVersions", json!(["v1beta1"]));
    }
}

fn priority_level_v1beta3(level: &mut Map) {
    let annotations = level.get("metadata").and_then(|metadata| metadata.get("annotations"));
    if annotations.is_none_or(|annotations| annotations.get(PRESERVE_ZERO_SHARES).is_none())
        && let Some(limited) = object(level, "spec").and_then(|spec| object(spec, "limited"))
    {
        set_number(limited, "nominalConcurrencyShares", 30);
    }
}
