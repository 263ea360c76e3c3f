//! A pull that failed, by the registry's answer.

use crate::Step;
use crate::workloads::case::Case;
use crate::workloads::text::quote;

pub(super) fn explain(case: &Case, image: &str, message: &str) -> Step {
    // The image's own name must not match a mark.
    let answer = message.replace(image, "").to_lowercase();
    let has = |marks: &[&str]| marks.iter().any(|mark| answer.contains(mark));
    let (cause, text, hint) = if has(&["no match for platform", "is for linux/", "no matching manifest"]) {
        (
            "WrongArchitecture",
            "is not built for the node's architecture",
            "build the image for this architecture too, or select a node with the image's architecture",
        )
    } else if has(&["zstd window"]) {
        (
            "PullFailed",
            "needs more memory to unpack than the node has free",
            "compress the image with gzip or with zstd's default window, or free memory on the node",
        )
    } else if has(&["toomanyrequests", "too many requests", " 429 ", ": 429"]) {
        (
            "PullRateLimited",
            "is held back by the registry's rate limit",
            "wait, log in with a pull secret, or use a mirror",
        )
    } else if has(&[
        "may require authorization",
        "access denied",
        "unauthorized",
        "forbidden",
        "authorization failed",
        "no basic auth",
        "authentication required",
    ]) {
        if let Some(step) = super::pull_secret::check(case, image) {
            return step;
        }
        (
            "ImageNotFoundOrPrivate",
            "does not exist, or needs a login",
            "check the spelling of the name; a private image needs valid credentials in `imagePullSecrets`",
        )
    } else if has(&["x509", "certificate", "http response to https"]) {
        (
            "RegistryNotTrusted",
            "is on a registry that the node does not trust",
            "on the nodes, configure the registry's CA, or allow plain HTTP for the registry",
        )
    } else if has(&[
        "failed to connect",
        "no such host",
        "dns error",
        "lookup",
        "resolve host",
        "connection refused",
        "timed out",
        "timeout",
        "unreachable",
    ]) {
        (
            "RegistryUnreachable",
            "is on a registry that the node cannot reach",
            "check the host in the image's name, and the node's DNS and proxy",
        )
    } else if has(&["not found", "manifest unknown"]) {
        (
            "ImageNotFound",
            "is not in its registry",
            "check the tag and the name, and that the image was pushed",
        )
    } else {
        ("PullFailed", "cannot be pulled", "check the image's name, and that the node reaches its registry")
    };
    case.problem(cause, format!("image {image} {text}"), hint)
        .with_details([quote(message)].into_iter().filter(|line| !line.is_empty()))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{event, survey, waiting};

    #[test]
    fn typo_is_not_taken_for_a_missing_login() {
        let answer = survey([waiting(
            json!({}),
            "ErrImagePull",
            "pull access denied, repository does not exist or may require authorization",
        )]);
        expect![[r#"
            problem ImageNotFoundOrPrivate: image app:1 does not exist, or needs a login
              | pull access denied, repository does not exist or may require authorization
              hint: check the spelling of the name; a private image needs valid credentials in `imagePullSecrets`
        "#]].assert_eq(&answer);
    }

    #[test]
    fn event_of_another_pod_does_not_count() {
        let answer = survey([
            waiting(json!({}), "ImagePullBackOff", ""),
            event("old", "Failed", "Failed to pull image \"app:1\": not found"),
        ]);
        expect![[r#"
            problem PullFailed: image app:1 cannot be pulled
              hint: check the image's name, and that the node reaches its registry
        "#]]
        .assert_eq(&answer);
    }
}
