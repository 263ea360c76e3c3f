//! The arguments of `execve`, in the form that the kernel takes, so that a new process need not allocate for them.
#![allow(unsafe_code, reason = "the environment and execv by pointer")]

use isopod_rules::messages::Escaped;
use isopod_rules::messages::runtime::{EXEC_FAILED, NO_INTERPRETER};
use std::ffi::{CString, c_char};

use nix::libc;
use serde::{Deserialize, Serialize};

use crate::error::Error;

unsafe extern "C" {
    /// The C library's environment, which `execv` and `std::env` read.
    static mut environ: *const *const c_char;
}

/// Strings with a null-terminated array of pointers to them.
#[derive(Deserialize)]
#[serde(from = "Vec<CString>")]
struct CStrings {
    strings: Vec<CString>,
    pointers: Vec<*const c_char>,
}

impl From<Vec<CString>> for CStrings {
    fn from(strings: Vec<CString>) -> Self {
        let pointers = strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect();
        Self { strings, pointers }
    }
}

impl Clone for CStrings {
    fn clone(&self) -> Self {
        self.strings.clone().into()
    }
}

impl Serialize for CStrings {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.strings.serialize(serializer)
    }
}

/// Environment variables, each name once.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Environment(CStrings);

impl Environment {
    /// A later value of a name replaces the earlier one in its place.
    pub(super) fn new<'a>(variables: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Self, Error> {
        let (mut entries, mut places) = (Vec::new(), std::collections::BTreeMap::new());
        for (name, value) in variables.filter(|(name, _)| !name.is_empty()) {
            let entry = CString::new(format!("{name}={value}"))
                .map_err(|_| Error::Invalid(format!("environment variable {name:?} contains a NUL byte")))?;
            let place = *places.entry(name).or_insert(entries.len());
            match entries.get_mut(place) {
                Some(earlier) => *earlier = entry,
                None => entries.push(entry),
            }
        }
        Ok(Self(entries.into()))
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.strings.iter().filter_map(|entry| entry.to_str().ok()?.split_once('='))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables().find_map(|(other, value)| (other == name).then_some(value))
    }

    /// Replaces the environment of the process, for the rest of its life.
    pub(super) fn install(self) {
        crate::fork::assert_one_thread();
        let pointers = Box::leak(Box::new(self)).0.pointers.as_ptr();
        // SAFETY: no other thread reads the environment, and the strings are never freed.
        unsafe { environ = pointers };
    }
}

/// A command line, and the files that its first word may name.
pub(super) struct Program {
    name: String,
    files: Vec<CString>,
    args: CStrings,
}

impl Program {
    /// `args[0]` is searched in the `PATH` of `environment` unless it contains a slash.
    pub(super) fn new(args: &[String], environment: &Environment) -> Result<Self, Error> {
        let name = args.first().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| Error::Shim("no command specified".to_owned()))?.clone();
        let dirs = environment.get("PATH").unwrap_or_default().split(':').filter(|dir| !dir.is_empty());
        let files = match name.contains('/') {
            true => vec![name.clone()],
            false => dirs.map(|dir| format!("{dir}/{name}")).collect(),
        };
        let convert = |strings: Vec<String>| {
            let converted: Result<Vec<CString>, _> = strings.into_iter().map(CString::new).collect();
            converted.map_err(|_| Error::Shim("an argument contains a NUL byte".to_owned()))
        };
        Ok(Self { name, files: convert(files)?, args: convert(args.to_vec())?.into() })
    }

    /// Returns only on failure, with the message that other runtimes use.
    pub(super) fn execute(&self) -> String {
        let (name, mut denied) = (&self.name, false);
        let failed = |why: &str| EXEC_FAILED.fill([&Escaped(name), &format_args!("{why}: unknown")]);
        for file in &self.files {
            // SAFETY: a C string, and a null-terminated array of them.
            unsafe { libc::execv(file.as_ptr(), self.args.pointers.as_ptr()) };
            match nix::Error::last() {
                // The file is there, so its interpreter is not.
                nix::Error::ENOENT if nix::sys::stat::stat(file.as_c_str()).is_ok() => {
                    return NO_INTERPRETER.fill([&file.to_string_lossy()]);
                }
                error if name.contains('/') => {
                    return failed(&format!("stat {name}: {}", describe(error)));
                }
                nix::Error::ENOENT | nix::Error::ENOTDIR => {}
                nix::Error::EACCES => denied = true,
                error => return failed(describe(error)),
            }
        }
        failed(if denied { "permission denied" } else { "executable file not found in $PATH" })
    }
}

fn describe(error: nix::Error) -> &'static str {
    match error {
        nix::Error::ENOENT => "no such file or directory",
        nix::Error::EACCES => "permission denied",
        nix::Error::ENOEXEC => "exec format error",
        other => other.desc(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_without_its_interpreter_is_not_reported_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let [script, missing] = ["script", "missing"].map(|name| dir.path().join(name).display().to_string());
        // No descriptor of this process may have the script open for writing, which a fork would inherit.
        let write = format!(r"printf '#!/bin/sh\r\n' > {script}; chmod +x {script}");
        assert!(std::process::Command::new("sh").args(["-c", &write]).status().unwrap().success());
        let environment = Environment::new([("PATH", dir.path().to_str().unwrap())].into_iter()).unwrap();
        let error = |name: &str| Program::new(&[name.to_owned()], &environment).unwrap().execute();
        for name in [&script, "script"] {
            assert_eq!(error(name), format!("exec {script}: no such file or directory"));
        }
        assert!(error(&missing).contains(&format!("stat {missing}: no such file")));
    }

    #[test]
    fn a_later_variable_replaces_an_earlier_one_in_its_place() {
        let environment =
            Environment::new([("A", "1"), ("", "x"), ("B", "b=b"), ("A", "2")].into_iter()).unwrap();
        assert_eq!(environment.variables().collect::<Vec<_>>(), [("A", "2"), ("B", "b=b")]);
        let error = Environment::new([("A", "\0")].into_iter()).err().unwrap();
        assert!(error.to_string().contains("\"A\" contains a NUL byte"), "{error}");
    }
}
