//! The API server reads objects through the typed views of `isopod_api::view`, whose field names the compiler checks.
//! Indexing a `Value` with a misspelled name would read as "absent", so only the places listed here index with a literal.

use super::{files, root};

const CHECKED_DIRECTORIES: [&str; 4] = [
    "crates/control-plane/apiextensions/src",
    "crates/control-plane/apiserver-core/src",
    "crates/control-plane/apiserver/src",
    "crates/protocols/rules/src",
];

/// The names of the files and directories that only tests use.
const TEST_MODULES: [&str; 4] = ["tests", "tests_support", "scripts", "fuzz"];

/// What has no view, and the files and directories in `crates/control-plane` that read or write it.
const ALLOWED: &[(&str, &str)] = &[
    (
        "OpenAPI documents",
        "apiserver-core/src/admission/policy/described.rs apiserver-core/src/apiservices/openapi.rs \
         apiserver-core/src/apiservices/openapi_v3.rs apiserver/src/aggregator/openapi.rs apiserver/src/openapi",
    ),
    (
        "admission configuration files",
        "apiserver-core/src/admission/settings.rs apiserver/src/admission/config.rs",
    ),
    (
        "JWT claims, JWKs and OIDC discovery",
        "apiserver/src/authn/console_token.rs apiserver/src/authn/keys.rs apiserver/src/authn/legacy_token.rs \
         apiserver/src/authn/oidc apiserver/src/authn/service_account.rs apiserver/src/authn/token_request.rs",
    ),
    (
        "kubeconfig files and credential plugins",
        "apiserver/src/webhook/exec.rs apiserver/src/webhook/kubeconfig.rs apiserver/src/webhook/users.rs",
    ),
    ("continue tokens", "apiserver/src/registry/list.rs"),
    (
        "the items of a list of any kind",
        "apiserver/src/admission/manifests/parse.rs apiserver/src/admission/policies/params.rs \
         apiserver/src/subresources/sleeping.rs",
    ),
];

/// Whether a line has `value["name"]` or a literal JSON pointer. A literal with a dot or a slash is the key of a map.
fn indexes_with_literal(line: &str) -> bool {
    let is_index = |(at, _): (usize, &str)| {
        let rest = line[at + 2..].trim_start_matches(|c: char| c.is_alphanumeric() || "_-$".contains(c));
        line[..at].ends_with(|c: char| c.is_alphanumeric() || "_)]?".contains(c)) && rest.starts_with("\"]")
    };
    let has_pointer = line.contains(".pointer(\"/") || line.contains(".pointer_mut(\"/");
    !line.trim_start().starts_with("//") && (has_pointer || line.match_indices("[\"").any(is_index))
}

#[test]
fn api_objects_are_not_indexed_with_literals() {
    let (root, mut paths, mut uses) = (root(), Vec::new(), Vec::new());
    CHECKED_DIRECTORIES.iter().for_each(|directory| files(&root.join(directory), "rs", &mut paths));
    for path in &paths {
        let module = path.strip_prefix(&root).expect("a file of the workspace").with_extension("");
        if !module.iter().any(|part| TEST_MODULES.iter().any(|name| part == *name)) {
            let text = std::fs::read_to_string(path).expect("a text");
            let mut product = text.lines().take_while(|line| *line != "mod tests {");
            uses.extend(product.position(indexes_with_literal).map(|index| (path, index + 1)));
        }
    }
    let mut faults = Vec::new();
    for (reason, places) in ALLOWED {
        for place in places.split(' ') {
            let (prefix, count) = (root.join("crates/control-plane").join(place), uses.len());
            uses.retain(|(path, _)| !path.starts_with(&prefix));
            if uses.len() == count {
                faults.push(format!("{place} has no literal index: remove it from the list for {reason}"));
            }
        }
    }
    faults.extend(uses.iter().map(|(path, line)| format!("{}:{line}: use a typed view", path.display())));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
