//! The drop-ins of the default configuration file in which `isopod up` passes its flags to a [service](crate::service).

use crate::default_file::DefaultFile;
use crate::saved_flags::SavedFlags;
use anyhow::{Context, Result};
use isopod_api::{Map, Value, yaml};
use isopod_cli::config_file::{drop_in_directory, invalid};
use std::io::ErrorKind;
use std::path::PathBuf;

const HEADER: &str =
    "# The flags of `isopod up`. They override /etc/isopod.yaml; `isopod up --reset-flags` drops them.\n";

/// One of the files.
#[derive(Debug, Clone, Copy)]
pub struct DropIn(&'static str);

impl DropIn {
    /// The flags for every start.
    pub const LASTING: Self = Self("up.yaml");
    /// The flags that only one start needs, such as those for joining a cluster.
    pub const ONCE: Self = Self("up_once.yaml");

    /// Where it is.
    pub fn path(self) -> PathBuf {
        drop_in_directory(DefaultFile::default().file).join(self.0)
    }

    /// Its bytes, if it exists.
    pub fn content(self) -> Result<Option<Vec<u8>>> {
        match std::fs::read(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).with_context(|| format!("failed to read {}", self.path().display())),
        }
    }

    /// Gives it this [`content`](Self::content). The directory is removed with its last file.
    pub fn restore(self, content: Option<&[u8]>) -> Result<()> {
        let (path, directory) = (self.path(), drop_in_directory(DefaultFile::default().file));
        match content {
            _ if self.content()?.as_deref() == content => {}
            Some(bytes) => {
                isopod_pki::make_directory(&directory)?;
                isopod_pki::write_private(&path, bytes)?;
            }
            None => {
                std::fs::remove_file(&path)
                    .with_context(|| format!("failed to remove {}", path.display()))?;
                let _ = std::fs::remove_dir(directory);
            }
        }
        Ok(())
    }

    /// Sets flags in it, and keeps the others unless `is_reset`. `is_list` tells the flags that can be repeated.
    pub fn save(self, flags: &SavedFlags, is_reset: bool, is_list: impl Fn(&str) -> bool) -> Result<()> {
        if flags.0.is_empty() && !is_reset {
            return Ok(());
        }
        let earlier = self.content()?.filter(|_| !is_reset).unwrap_or_default();
        let text = updated(&earlier, flags, is_list).with_context(|| invalid(&self.path()))?;
        self.restore(text.as_ref().map(String::as_bytes))
    }
}

/// `None` if no flag is left.
fn updated(earlier: &[u8], flags: &SavedFlags, is_list: impl Fn(&str) -> bool) -> Result<Option<String>> {
    let mut keys = match yaml::from_slice(earlier)? {
        Value::Object(keys) => keys,
        _ => Map::new(),
    };
    for (name, values) in &flags.0 {
        let list: Vec<Value> = values.iter().map(|value| value.as_str().into()).collect();
        keys.insert(
            name.as_str(),
            if is_list(name) { list.into() } else { values.join(",").as_str().into() },
        );
    }
    Ok((!keys.is_empty()).then(|| format!("{HEADER}{}", yaml::to_string(&Value::Object(keys)))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn flags_replace_earlier_keys_and_stay_text() {
        let flags = [("max-pods", "010"), ("tls-san", "a: #b")]
            .map(|(name, value)| (name.into(), vec![value.into()]));
        let text = updated(b"max-pods: 1\nregistry: r", &SavedFlags(flags.into()), |name| name == "tls-san");
        let read: Value = yaml::from_slice(text.unwrap().unwrap().as_bytes()).unwrap();
        assert_eq!(read, json!({"max-pods": "010", "registry": "r", "tls-san": ["a: #b"]}));
        assert_eq!(updated(b"", &SavedFlags::default(), |_| false).unwrap(), None);
    }
}
