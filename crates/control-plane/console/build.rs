//! Compresses the console's static files and generates the list that the library embeds.

use std::error::Error;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

/// The files below a directory, in an order that is the same everywhere.
fn files(directory: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let mut entries: Vec<PathBuf> =
        fs::read_dir(directory)?.map(|entry| entry.map(|e| e.path())).collect::<Result<_, _>>()?;
    entries.sort();
    for path in entries {
        if path.is_dir() {
            files(&path, found)?;
        } else {
            found.push(path);
        }
    }
    Ok(())
}

/// Where the constants of `api/keys.js` are declared. As a build dependency, their crate would be compiled twice.
const KEYS: &str = "../../protocols/api/src/keys/mod.rs";

/// Replaces each `{{NAME}}` by the value of that constant.
fn with_keys(template: &str) -> Result<String, Box<dyn Error>> {
    println!("cargo::rerun-if-changed={KEYS}");
    let (declarations, mut pieces) = (fs::read_to_string(KEYS)?, template.split("{{"));
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once("}}").ok_or("a placeholder is not closed")?;
        let value = declarations
            .split_once(&format!(" {name}: &str = \""))
            .and_then(|(_, rest)| rest.split('"').next());
        write!(text, "{}{rest}", value.ok_or_else(|| format!("{KEYS} does not declare {name}"))?)?;
    }
    Ok(text)
}

#[allow(clippy::disallowed_methods, reason = "Cargo's variables")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=files");
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("files");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut found = Vec::new();
    files(&root, &mut found)?;
    let mut table = String::from("&[\n");
    for (number, path) in found.iter().enumerate() {
        let content = match path.ends_with("api/keys.js") {
            true => with_keys(&fs::read_to_string(path)?)?.into_bytes(),
            false => fs::read(path)?,
        };
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&content)?;
        let packed = out.join(format!("{number}.gz"));
        fs::write(&packed, encoder.finish()?)?;
        let mut hash = DefaultHasher::new();
        hash.write(&content);
        let name = path.strip_prefix(&root)?.to_string_lossy();
        writeln!(
            table,
            "    File {{ path: {name:?}, etag: \"\\\"{:016x}\\\"\", gzip: include_bytes!({packed:?}) }},",
            hash.finish()
        )?;
    }
    table.push(']');
    fs::write(out.join("files.rs"), table)?;
    Ok(())
}
