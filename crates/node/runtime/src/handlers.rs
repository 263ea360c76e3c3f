//! RuntimeClass handlers: selects the OCI runtime of a pod, either the built-in one or one installed on the host.
//!
//! Apart from gVisor, only runtimes whose containers are processes on the host kernel are supported, because the shim
//! enters their namespaces for `exec`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use isopod_cri::v1::{RuntimeHandler, RuntimeHandlerFeatures};

use crate::Error;

/// The usual handler names in containerd configurations, and their binaries.
const PROGRAMS: [(&str, &str); 6] = [
    ("crun", "crun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-legacy", "nvidia-container-runtime.legacy"),
    ("runsc", "runsc"),
    ("youki", "youki"),
];
/// The name of the directory of custom handlers.
const CUSTOM: &str = "runtime-handlers";
/// The handler names of the built-in runtime, which creates the same containers as runc.
const BUILT_IN: [&str; 2] = ["", "runc"];

/// Whether a handler's program is gVisor's `runsc`, a link to it, or a script whose name starts like it.
pub(crate) fn is_gvisor(program: &Path) -> bool {
    let is_named =
        |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("runsc"));
    is_named(program) || program.canonicalize().is_ok_and(|target| is_named(&target))
}

/// Where OCI runtimes are found.
#[derive(Debug, Clone)]
pub struct Handlers {
    /// The directories searched for the programs of the usual handlers.
    directories: Vec<PathBuf>,
    /// The administrator's handlers: each file in this directory is an OCI runtime, named after its handler.
    custom: PathBuf,
}

impl Default for Handlers {
    /// The install locations of distribution packages and of NVIDIA's operator.
    fn default() -> Self {
        let directories =
            ["/usr/local/nvidia/toolkit", "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
        Self {
            directories: directories.map(PathBuf::from).to_vec(),
            custom: Path::new("/etc/isopod").join(CUSTOM),
        }
    }
}

impl Handlers {
    /// Searches only `directory`, and its `runtime-handlers`.
    pub fn of(directory: PathBuf) -> Self {
        Self { custom: directory.join(CUSTOM), directories: vec![directory] }
    }

    /// The binary of a handler; `None` for the built-in runtime.
    pub(crate) fn program(&self, handler: &str) -> Result<Option<PathBuf>, Error> {
        if BUILT_IN.contains(&handler) {
            return Ok(None);
        }
        let is_label = handler.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        let custom = Some(self.custom.join(handler)).filter(|path| is_label && path.is_file());
        let usual = || self.find(PROGRAMS.iter().find(|(name, _)| *name == handler)?.1);
        let missing = || Error::NotFound(format!("no runtime for {handler:?} is configured"));
        trusted(custom.or_else(usual).ok_or_else(missing)?).map(Some)
    }

    /// The CRIU binary, if it is installed.
    pub(crate) fn criu(&self) -> Result<Option<PathBuf>, Error> {
        self.find("criu").map(trusted).transpose()
    }

    fn find(&self, program: &str) -> Option<PathBuf> {
        self.directories.iter().map(|directory| directory.join(program)).find(|path| path.is_file())
    }

    /// All available handlers, as the node's status reports them.
    pub(crate) fn list(&self, user_namespaces: bool) -> Vec<RuntimeHandler> {
        let built_in = BUILT_IN.map(|name| (name, user_namespaces));
        let mut names: BTreeSet<String> = PROGRAMS.iter().map(|(name, _)| (*name).to_owned()).collect();
        let custom = std::fs::read_dir(&self.custom).into_iter().flatten().flatten();
        names.extend(custom.filter_map(|entry| entry.file_name().into_string().ok()));
        let found = names.iter().filter(|name| matches!(self.program(name), Ok(Some(_))));
        let all = built_in.into_iter().chain(found.map(|name| (name.as_str(), false)));
        all.map(|(name, user_namespaces)| RuntimeHandler {
            name: name.to_owned(),
            features: Some(RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces }),
        })
        .collect()
    }
}

/// These programs run as root.
fn trusted(program: PathBuf) -> Result<PathBuf, Error> {
    isopod_files::trusted::check(&program).map_err(|e| Error::Precondition(e.to_string()))?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_the_custom_directory_become_runtime_handlers() {
        let dir = tempfile::tempdir().unwrap();
        let custom = dir.path().join(CUSTOM);
        std::fs::create_dir(&custom).unwrap();
        for path in [dir.path().join("crun"), dir.path().join("sh"), custom.join("wasm"), custom.join("runc")]
        {
            std::fs::write(path, "").unwrap();
        }
        let handlers = Handlers::of(dir.path().to_owned());
        assert_eq!(handlers.program("wasm").unwrap(), Some(custom.join("wasm")));
        assert_eq!(handlers.program("runc").unwrap(), None);
        assert!(handlers.program("sh").is_err() && handlers.program("../sh").is_err());
        let names: Vec<String> = handlers.list(true).into_iter().map(|handler| handler.name).collect();
        assert_eq!(names, ["", "runc", "crun", "wasm"]);
        std::fs::write(dir.path().join("runsc"), "").unwrap();
        std::os::unix::fs::symlink(dir.path().join("runsc"), custom.join("gvisor")).unwrap();
        let is_sandboxed = |handler| is_gvisor(&handlers.program(handler).unwrap().unwrap());
        assert_eq!(["runsc", "gvisor", "wasm"].map(is_sandboxed), [true, true, false]);
    }

    #[test]
    fn world_writable_handler_program_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["crun", "criu"] {
            let path = dir.path().join(name);
            std::fs::write(&path, "").unwrap();
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        }
        let handlers = Handlers::of(dir.path().to_owned());
        for error in [handlers.program("crun").unwrap_err(), handlers.criu().unwrap_err()] {
            assert!(error.to_string().contains("chmod go-w"), "{error}");
        }
    }
}
