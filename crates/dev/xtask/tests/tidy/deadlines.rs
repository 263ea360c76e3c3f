//! A component that starts another program gives it a deadline. Calls to plugins and shims take theirs as an argument.

use super::check;

const COMPONENTS: [&str; 5] = [
    "crates/api-machinery/",
    "crates/control-plane/",
    "crates/node/",
    "crates/protocols/",
    "crates/support/",
];
const STARTS: [&str; 2] = ["Command::new(", "binary.command()"];

/// The files whose programs are ended in another way.
const EXCEPTIONS: [(&str, &str); 4] = [
    ("apiserver/src/webhook/exec.rs", "the timeout of the call to the webhook"),
    ("runtime/src/sealed_binary.rs", "its caller's"),
    ("runtime/src/shim/", "that of the call to the shim, which serves one pod"),
    ("/compat.rs", "a test's"),
];

#[test]
fn programs_that_components_start_have_a_deadline() {
    check("rs", |path, text| {
        let path = path.to_string_lossy();
        let is_component = path.contains("/src/") && COMPONENTS.iter().any(|folder| path.contains(folder));
        let is_test = path.ends_with("tests.rs") || path.ends_with("host_loopback.rs");
        if !is_component || is_test || EXCEPTIONS.iter().any(|(file, _)| path.contains(file)) {
            return None;
        }
        let code = text.split("\n#[cfg(test)]\nmod ").next()?.to_lowercase();
        let starts = STARTS.iter().any(|call| code.contains(&call.to_lowercase()));
        (starts && !code.contains("timeout") && !code.contains("deadline"))
            .then(|| "starts a program without a deadline".to_owned())
    });
}
