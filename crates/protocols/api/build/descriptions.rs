//! Extracts type and field descriptions from the source of `k8s-openapi`, and from a file for the types that it lacks.
//!
//! That crate can generate schemas with these descriptions, but the code for it is larger than the descriptions, and to
//! run that code here would compile the crate a second time. So this reads the schemas' literals, which are generated
//! and have one layout.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use serde_json::{Map, Value, json};

const OWN: &str = "facts/descriptions.txt";

/// The directory with the types of the release that the workspace selects, wherever Cargo keeps the package.
#[allow(clippy::disallowed_methods, reason = "Cargo's variables")]
fn source_directory() -> PathBuf {
    let variable = |name| std::env::var_os(name).expect("cargo sets it");
    let mut cargo = Command::new(variable("CARGO"));
    let output = cargo.args(["metadata", "--format-version=1", "--filter-platform"]).arg(variable("TARGET"));
    let output = output.output().expect("cargo runs this script");
    assert!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    let find = |list: &Value, key: &str, value: &Value| {
        let mut entries = list.as_array().into_iter().flatten();
        entries.find(|entry| entry[key] == *value).expect("k8s-openapi is a dependency").clone()
    };
    let package = find(&metadata["packages"], "name", &json!("k8s-openapi"));
    let node = find(&metadata["resolve"]["nodes"], "id", &package["id"]);
    let mut features = node["features"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let release = features.find(|feature| feature.starts_with("v1_")).expect("a release is selected");
    Path::new(package["manifest_path"].as_str().expect("a path")).with_file_name("src").join(release)
}

/// Adds the types below `directory`. Those of alpha and beta versions get the descriptions of the stable version.
fn add_stable_types(directory: &Path, texts: &mut Map<String, Value>) {
    for entry in std::fs::read_dir(directory).expect("cargo has unpacked the package") {
        let entry = entry.expect("cargo has unpacked the package");
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if path.is_file() {
            texts.extend(schema_texts(&std::fs::read_to_string(&path).expect("Rust source")));
        } else if !name.contains("alpha") && !name.contains("beta") {
            add_stable_types(&path, texts);
        }
    }
}

/// The name of the type in a file, with its description and those of its fields.
fn schema_texts(source: &str) -> Option<(String, Value)> {
    let (_, schema) = source.split_once("fn schema_name()")?;
    let name = leading_string(schema.lines().nth(1)?.trim_start())?;
    let (mut own, mut fields, mut field) = (None, Map::new(), None);
    for line in schema.lines() {
        let code = line.trim_start();
        let description = code
            .strip_prefix(r#""description": "#)
            .or_else(|| code.strip_prefix(r#"schema_obj.ensure_object().insert("description".into(), "#))
            .and_then(leading_string);
        match (line.len() - code.len(), description) {
            (12, Some(description)) => own = Some(description),
            (16, _) => field = leading_string(code),
            (20, Some(description)) => drop(fields.insert(field.take()?, description.into())),
            _ => {}
        }
    }
    Some((name, json!([own, fields])))
}

/// The string literal with which `code` starts. These literals use only the escapes that JSON has too.
fn leading_string(code: &str) -> Option<String> {
    let mut values = serde_json::Deserializer::from_str(code).into_iter();
    code.starts_with('"').then(|| values.next()?.map_or_else(|error| panic!("{error} in {code}"), Some))?
}

/// Parses the descriptions in the file, whose header explains its format, and files them under a stable version.
fn own_texts(file: &str) -> Map<String, Value> {
    let mut texts: Map<String, Value> = Map::new();
    let mut last = String::new();
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        if let Some(field) = line.strip_prefix(' ') {
            let (name, text) = field.split_once(' ').expect("a field has a text");
            texts[&last][1][name] = text.into();
        } else {
            let mut words = line.splitn(4, ' ').skip(1);
            let mut next = || words.next().expect("a type has a package, a name and a text");
            last = format!("io.k8s.api.{}.v1.{}", next(), next());
            texts.insert(last.clone(), json!([next(), {}]));
        }
    }
    texts
}

/// Writes the compressed descriptions into a directory.
pub(crate) fn write(directory: &Path) {
    println!("cargo:rerun-if-changed={OWN}");
    let mut texts = Map::new();
    add_stable_types(&source_directory(), &mut texts);
    let spec = texts.get("io.k8s.api.core.v1.Pod").map(|pod| &pod[1]["spec"]);
    assert!(spec.is_some_and(Value::is_string), "the source of k8s-openapi has another layout");
    // The order of a directory must not reach the binary.
    texts.sort_keys();
    for (name, own) in own_texts(&std::fs::read_to_string(OWN).expect("a file of this crate")) {
        // For a type that has changed since, add the fields that were removed.
        let known = texts.entry(name).or_insert_with(|| json!([own[0], {}]));
        for (field, text) in own[1].as_object().expect("fields by name") {
            known[1][field] = text.clone();
        }
    }
    let texts: String = texts.iter().map(|(name, text)| format!("{name}\t{text}\n")).collect();
    let file = std::fs::File::create(directory.join("descriptions.zlib")).expect("a new file");
    let mut file = ZlibEncoder::new(file, Compression::best());
    file.write_all(texts.as_bytes()).and_then(|()| file.finish().map(drop)).expect("the disk has room");
}
