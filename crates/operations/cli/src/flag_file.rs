//! Reads files named by flags, and reports configuration errors with file, line and field.

use anyhow::{Context, Result, ensure};
use isopod_api::yaml::{self, Document};
use std::io::Read;
use std::path::{Path, PathBuf};

/// Larger than any real configuration file. Guards against a wrong path such as /dev/zero.
const BYTES_MAX: u64 = 4 << 20;

/// Reads the file that `flag` names, unless another user controls it.
pub fn bytes(flag: &str, path: &Path) -> Result<Vec<u8>> {
    read(flag, path, isopod_files::trusted::open(path))
}

/// Like [`bytes`], but `-` is standard input.
pub fn bytes_or_stdin(flag: &str, path: &Path) -> Result<Vec<u8>> {
    if path == Path::new("-") { read(flag, path, Ok(std::io::stdin())) } else { bytes(flag, path) }
}

fn read(flag: &str, path: &Path, file: std::io::Result<impl Read>) -> Result<Vec<u8>> {
    let location = || format!("--{flag}: failed to read {}", path.display());
    let mut bytes = Vec::new();
    file.and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)).with_context(location)?;
    let fits = bytes.len() as u64 <= BYTES_MAX;
    ensure!(fits, "--{flag}: {} is larger than {} MiB", path.display(), BYTES_MAX >> 20);
    Ok(bytes)
}

/// Reads the file that `flag` names as text, in any Unicode encoding.
pub fn text(flag: &str, path: &Path) -> Result<String> {
    let bytes = bytes(flag, path)?;
    let text = yaml::text(&bytes).with_context(|| format!("--{flag}: {}", path.display()))?;
    Ok(text.into_owned())
}

/// Adds the line number to an error about a configuration file. Most errors already have one (`line 3: …`); others name
/// a field (`jwt[0].issuer.url: …`), possibly after some context.
pub(crate) fn with_line(text: &str, fault: &str) -> String {
    let mut words = fault.split(": ").filter_map(|part| part.split([' ', ':', ',']).next());
    if words.clone().any(|word| word == "line") {
        return fault.to_owned();
    }
    let document = Document::parse(text.as_bytes()).ok();
    // Multiple errors are enclosed in brackets.
    let line = document.and_then(|document| {
        words.find_map(|word| document.line_near(word.strip_prefix('[').unwrap_or(word)))
    });
    line.map_or_else(|| fault.to_owned(), |line| format!("line {line}: {fault}"))
}

/// The file and line of each flag that a configuration file sets.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct SettingLocations(Vec<SettingLocation>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct SettingLocation {
    /// The flag with its dashes, and the field name if it cannot be mistaken for an ordinary word.
    names: Vec<String>,
    /// File, line and field.
    location: String,
}

impl SettingLocation {
    fn sets(&self, flag: &str) -> bool {
        self.names.iter().any(|name| name.strip_prefix("--") == Some(flag))
    }
}

/// Formats a file, line and field.
pub fn location(file: &Path, line: Option<usize>, field: &str) -> String {
    let line = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    format!("{}: {line}{field}", file.display())
}

impl SettingLocations {
    /// Records that `field` sets `flag`.
    pub fn add(&mut self, flag: &str, field: &str, location: String) {
        let mut names = vec![format!("--{flag}")];
        if field.contains(|c: char| c.is_ascii_uppercase() || c == '.') {
            names.push(field.to_owned());
        }
        self.0.push(SettingLocation { names, location });
    }

    /// Whether a file sets `flag`.
    pub fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|setting| setting.sets(flag))
    }

    /// Forgets where `flag` is set.
    pub fn remove(&mut self, flag: &str) {
        self.0.retain(|setting| !setting.sets(flag));
    }

    /// Adds the locations in another file.
    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Rewrites an error that names a flag to name the file and line that set it, if a file did.
    pub fn annotate(&self, fault: String) -> String {
        let named = self
            .0
            .iter()
            .flat_map(|location| location.names.iter().map(move |name| (name, &location.location)));
        let found = named.filter_map(|(name, location)| Some((word(&fault, name)?, name, location)));
        let Some((at, name, location)) = found.min_by_key(|(at, name, _)| (*at, name.len())) else {
            return fault;
        };
        match &fault[..at] {
            before if before.is_empty() || before.ends_with(": ") => {
                format!("{location}{}", &fault[at + name.len()..])
            }
            _ => format!("{location}: {fault}"),
        }
    }
}

/// The position of `name` as a whole word in `text`.
fn word(text: &str, name: &str) -> Option<usize> {
    let is_part = |c: char| c.is_alphanumeric() || ['-', '_', '.', '/'].contains(&c);
    let alone = |(at, _): &(usize, &str)| {
        let (before, after) = (&text[..*at], &text[at + name.len()..]);
        !before.ends_with(is_part) && !after.starts_with(is_part)
    };
    text.match_indices(name).find(alone).map(|(at, _)| at)
}

/// The file that a flag names, or those of the directory with one of the extensions, in the order of their names.
pub fn files(flag: &str, path: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let location = || format!("--{flag}: {}", path.display());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).with_context(location)? {
        files.push(entry.with_context(location)?.path());
    }
    files.retain(|file| {
        let extension = file.extension().unwrap_or_default();
        extensions.iter().any(|known| extension == *known) && !file.is_dir()
    });
    files.sort();
    files.iter().try_for_each(|file| isopod_files::trusted::check_entry(file)).with_context(location)?;
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_are_read_and_errors_name_flag_and_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("f");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).expect("written");
            text("config", &path).map_err(|error| format!("{error:#}"))
        };
        for bytes in [&b"a"[..], b"\xef\xbb\xbfa", b"\xff\xfea\0", b"\0a"] {
            assert_eq!(read(bytes).as_deref(), Ok("a"));
        }
        let location = format!("--config: {}", path.display());
        let error = read(b"a\n\xfc").expect_err("no Unicode");
        assert!(error.starts_with(&format!("{location}: line 2: byte 0xfc is not UTF-8")), "{error}");
        let endless = text("config", Path::new("/dev/zero")).expect_err("endless").to_string();
        assert_eq!(endless, "--config: /dev/zero is larger than 4 MiB");
    }

    #[test]
    fn a_file_that_other_users_can_write_is_refused() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().canonicalize()?.join("a.conf");
        std::fs::write(&path, "")?;
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o666))?;
        for error in [text("config", &path).err(), files("config-dir", directory.path(), &["conf"]).err()] {
            let error = format!("{:#}", error.context("it was read")?);
            assert!(error.ends_with(&format!("`chmod go-w {}`", path.display())), "{error}");
        }
        Ok(())
    }

    #[test]
    fn validation_errors_get_the_line_of_their_field() {
        let text = "a: 1\nb:\n- c: 2\n";
        for (fault, want) in [
            ("b[0].c: Invalid value: 2", "line 3: b[0].c: Invalid value: 2"),
            ("[b[0].c: Invalid value: 2, a: Forbidden]", "line 3: [b[0].c: Invalid value: 2, a: Forbidden]"),
            ("b must be empty", "line 2: b must be empty"),
            (
                "invalid configuration: b[0].d: Required value",
                "line 3: invalid configuration: b[0].d: Required value",
            ),
            ("line 1: a: 1", "line 1: a: 1"),
            ("nothing helps", "nothing helps"),
        ] {
            assert_eq!(with_line(text, fault), want);
        }
    }

    #[test]
    fn errors_name_the_location_in_the_file() {
        let mut locations = SettingLocations::default();
        let file = Path::new("/k.yaml");
        locations.add("max-pods", "maxPods", location(file, Some(3), "maxPods"));
        locations.add("port", "port", location(file, Some(4), "port"));
        for (fault, want) in [
            ("--max-pods: 0 is none", "/k.yaml: line 3: maxPods: 0 is none"),
            ("kubelet: maxPods must be positive", "/k.yaml: line 3: maxPods must be positive"),
            ("--port and --max-pods are 1", "/k.yaml: line 4: port and --max-pods are 1"),
            ("can't use --port", "/k.yaml: line 4: port: can't use --port"),
            ("--max-pods-x, the port", "--max-pods-x, the port"),
        ] {
            assert_eq!(locations.annotate(fault.to_owned()), want);
        }
    }

    #[test]
    fn directory_files_are_filtered_by_extension_and_sorted() {
        let directory = tempfile::tempdir().expect("a directory");
        for name in ["b.yaml", "a.json", "c.txt"] {
            std::fs::write(directory.path().join(name), "").expect("written");
        }
        let found = files("config", directory.path(), &["json", "yaml"]).expect("read");
        assert_eq!(found, ["a.json", "b.yaml"].map(|name| directory.path().join(name)));
        let one = directory.path().join("c.txt");
        assert_eq!(files("config", &one, &[]).expect("a file"), [one]);
    }
}
