//! No name from an object enters the URL of an API request unescaped.

use super::check;

/// They serve the API or escape names themselves, or only users' own code runs with their client.
const EXCEPTIONS: [&str; 6] = [
    "control-plane/apiserver",
    "client/src/api.rs",
    "crates/dev/",
    "crates/testing/",
    // It is below `isopod-client`, and patches only its own Node.
    "traffic/src/reporter.rs",
    "tests.rs",
];
/// Placeholders of a path that hold no object's name.
const NOT_NAMES: [&str; 4] = ["group", "version", "resource", "path"];

fn fault(code: &str) -> Option<String> {
    code.split("format!(").skip(1).find_map(|call| {
        let (path, arguments) = call.trim_start().strip_prefix("\"/api")?.split_once('"')?;
        let path = path.split('?').next()?;
        let is_name = |name: &&str| match *name {
            "" => {
                !arguments.split(';').next().unwrap_or_default().contains("url_segment(")
                    && path.starts_with("/v1/")
            }
            name => name.starts_with(char::is_lowercase) && !NOT_NAMES.contains(&name),
        };
        let mut placeholders = path.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
        placeholders.find(is_name).map(|name| format!("{{{name}}} in /api{path} needs url_segment"))
    })
}

#[test]
fn names_in_api_paths_are_escaped() {
    assert!(fault(r#"format!("/api/v1/nodes/{name}")"#).is_some());
    assert!(fault(r#"format!("/api/v1/nodes/{}", name);"#).is_some());
    assert_eq!(fault(r#"format!("/api/v1/nodes/{}", url_segment(name));"#), None);
    check("rs", |path, text| {
        let path = path.to_string_lossy();
        let is_product = path.contains("/src/") && !EXCEPTIONS.iter().any(|part| path.contains(part));
        fault(text.split("\n#[cfg(test)]\nmod ").next().filter(|_| is_product)?)
    });
}
