//! AppArmor: selects a container's profile, and provides the default profile.
//!
//! The kernel accepts only compiled profiles. `apparmor_parser`, which distributions with AppArmor install, compiles
//! and loads the default profile when this process first needs it, which replaces that of an earlier release.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use isopod_cri::v1::security_profile::ProfileType;
use isopod_cri::v1::{LinuxContainerSecurityContext, SecurityProfile};

use crate::Error;
use isopod_shim::error::Context;

/// The profile of containers that specify none.
const DEFAULT: &str = "isopod-default";
const DEFAULT_TEXT: &str = include_str!("apparmor.profile");
/// The profile compiles in a second on a slow machine.
const PARSER_TIMEOUT: Duration = Duration::from_secs(60);
const PARSERS: [&str; 3] = ["/sbin/apparmor_parser", "/usr/sbin/apparmor_parser", "/usr/bin/apparmor_parser"];

/// The host's AppArmor support.
pub(crate) struct AppArmor {
    /// The kernel's `/sys`.
    sys: PathBuf,
    /// The profile compiler, if it is installed.
    parser: Option<PathBuf>,
    /// Whether this process has loaded the default profile.
    has_loaded: &'static AtomicBool,
}

impl AppArmor {
    pub(crate) fn of_machine() -> Self {
        static HAS_LOADED: AtomicBool = AtomicBool::new(false);
        let parser = PARSERS.iter().map(PathBuf::from).find(|path| path.exists());
        Self { sys: PathBuf::from("/sys"), parser, has_loaded: &HAS_LOADED }
    }

    /// Whether containers can be given profiles.
    pub(crate) fn is_on(&self) -> bool {
        self.is_enabled() && self.profiles().exists() && !isopod_host::userns::denies_apparmor()
    }

    /// Whether AppArmor is enabled in the kernel.
    pub(crate) fn is_enabled(&self) -> bool {
        let enabled = std::fs::read(self.sys.join("module/apparmor/parameters/enabled"));
        enabled.is_ok_and(|answer| answer.starts_with(b"Y"))
    }

    pub(crate) fn has_parser(&self) -> bool {
        self.parser.is_some()
    }

    fn profiles(&self) -> PathBuf {
        self.sys.join("kernel/security/apparmor/profiles")
    }

    /// Whether a profile is loaded. The kernel lists them as `name (mode)`.
    fn is_loaded(&self, profile: &str) -> Result<bool, Error> {
        let path = self.profiles();
        let list = std::fs::read_to_string(&path).what(|| format!("read {}", path.display()))?;
        Ok(list.lines().any(|line| line.rsplit_once(" (").is_some_and(|(name, _)| name == profile)))
    }

    /// The profile of a container; `None` means unconfined.
    pub(crate) fn profile(&self, security: &LinuxContainerSecurityContext) -> Result<Option<String>, Error> {
        let requested_profile = requested(security)?;
        let requested_profile = requested_profile.as_ref();
        let kind =
            requested_profile.map(|profile| ProfileType::try_from(profile.profile_type).unwrap_or_default());
        match (kind, self.is_on()) {
            (Some(ProfileType::Unconfined), _) => Ok(None),
            (Some(ProfileType::Localhost), false) => {
                Err(Error::Precondition("apparmor is not supported".to_owned()))
            }
            // Without AppArmor, the default is unconfined.
            (_, false) => Ok(None),
            (Some(ProfileType::Localhost), true) => {
                let name = requested_profile.map_or("", |profile| profile.localhost_ref.as_str());
                let name = name.strip_prefix("localhost/").unwrap_or(name);
                match self.is_loaded(name)? {
                    true => Ok(Some(name.to_owned())),
                    false => Err(Error::NotFound(format!("apparmor profile not found {name}"))),
                }
            }
            _ if security.privileged => Ok(None),
            (None, true) if !self.has_parser() => Ok(None),
            (_, true) => {
                let is_outdated = !self.has_loaded.swap(true, Ordering::Relaxed);
                if !self.is_loaded(DEFAULT)? {
                    self.load(DEFAULT_TEXT)?;
                } else if is_outdated && let Err(error) = self.load(DEFAULT_TEXT) {
                    tracing::warn!(%error, "failed to update the loaded AppArmor profile");
                }
                Ok(Some(DEFAULT.to_owned()))
            }
        }
    }

    fn load(&self, profile: &str) -> Result<(), Error> {
        let parser = self.parser.as_deref().ok_or_else(|| {
            let message =
                "apparmor_parser not found; it is needed to load AppArmor profiles (package apparmor)";
            Error::Precondition(message.to_owned())
        })?;
        let ran = run(parser, profile, PARSER_TIMEOUT).what(|| format!("run {}", parser.display()))?;
        match ran.status.success() {
            true => Ok(()),
            false => Err(Error::Precondition(format!(
                "failed to load the AppArmor profile {DEFAULT}: {}",
                String::from_utf8_lossy(&ran.stderr).trim()
            ))),
        }
    }
}

/// The profile in the request. Older CRI clients set only the deprecated field.
#[allow(deprecated, reason = "still part of the CRI")]
fn requested(security: &LinuxContainerSecurityContext) -> Result<Option<SecurityProfile>, Error> {
    if security.apparmor.is_some() {
        return Ok(security.apparmor.clone());
    }
    let kind = match security.apparmor_profile.as_str() {
        // The CRI defines `runtime/default` in this field as equivalent to no profile.
        "" | "runtime/default" => return Ok(None),
        "unconfined" => ProfileType::Unconfined,
        name if name.starts_with("localhost/") => ProfileType::Localhost,
        name => return Err(Error::Invalid(format!("invalid AppArmor profile {name:?}"))),
    };
    Ok(Some(SecurityProfile { profile_type: kind as i32, localhost_ref: security.apparmor_profile.clone() }))
}

/// Loads or replaces a profile from its text, without caching the compiled form.
fn run(parser: &Path, profile: &str, limit: Duration) -> std::io::Result<std::process::Output> {
    let mut child = Command::new(parser)
        .args(["--skip-cache", "--replace"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(profile.as_bytes()));
    let deadline = Instant::now() + limit;
    while child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            return child.kill().and_then(|()| child.wait()).and(Err(std::io::ErrorKind::TimedOut.into()));
        }
        #[allow(clippy::disallowed_methods, reason = "its caller may block")]
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output()?;
    // If the parser exits early, its message is more useful than a broken pipe.
    written.or_else(|e| if output.status.success() { Err(e) } else { Ok(()) })?;
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake `/sys`, and a parser that runs `script`.
    fn machine(enabled: &str, script: Option<&str>) -> (tempfile::TempDir, AppArmor) {
        let dir = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("module/apparmor/parameters/enabled", enabled);
        write("kernel/security/apparmor/profiles", "/usr/bin/man (enforce)\nmy profile (complain)\n");
        let parser = script.map(|script| {
            write("parser", &format!("#!/bin/sh\ncd {}\n{script}\n", dir.path().display()));
            let path = dir.path().join("parser");
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(&path, mode).unwrap();
            path
        });
        let machine = AppArmor { sys: dir.path().to_owned(), parser, has_loaded: Box::leak(Box::default()) };
        (dir, machine)
    }

    fn security_context(
        kind: Option<ProfileType>,
        name: &str,
        privileged: bool,
    ) -> LinuxContainerSecurityContext {
        let apparmor =
            kind.map(|kind| SecurityProfile { profile_type: kind as i32, localhost_ref: name.to_owned() });
        LinuxContainerSecurityContext { apparmor, privileged, ..Default::default() }
    }

    /// A fake parser that adds the profile to the kernel's list.
    const WORKS: &str = "grep -q '^profile isopod-default ' && echo 'isopod-default (enforce)' >> kernel/security/apparmor/profiles";

    #[test]
    fn container_gets_the_requested_apparmor_profile() {
        use ProfileType::{Localhost, RuntimeDefault, Unconfined};
        let (_dir, on) = machine("Y\n", Some(WORKS));
        let (_other, off) = machine("N\n", Some(WORKS));
        let cases = [
            (security_context(None, "", false), Ok(Some(DEFAULT)), Ok(None)),
            (security_context(Some(RuntimeDefault), "", false), Ok(Some(DEFAULT)), Ok(None)),
            (security_context(None, "", true), Ok(None), Ok(None)),
            (security_context(Some(Unconfined), "", false), Ok(None), Ok(None)),
            (
                security_context(Some(Localhost), "my profile", true),
                Ok(Some("my profile")),
                Err("apparmor is not supported"),
            ),
            (
                security_context(Some(Localhost), "localhost/none", false),
                Err("apparmor profile not found none"),
                Err("apparmor is not supported"),
            ),
        ];
        for (security, with, without) in cases {
            for (machine, want) in [(&on, with), (&off, without)] {
                let found = machine.profile(&security).map_err(|e| e.to_string());
                assert_eq!(
                    found,
                    want.map(|name| name.map(str::to_owned)).map_err(str::to_owned),
                    "{security:?}"
                );
            }
        }
        assert_eq!(
            std::fs::read_to_string(on.profiles()).unwrap().matches(DEFAULT).count(),
            1,
            "loaded once"
        );
    }

    #[test]
    #[allow(deprecated, reason = "the field under test")]
    fn deprecated_profile_field_applies_only_without_the_new_field() {
        let (_dir, on) = machine("Y\n", Some(WORKS));
        let profile = |kind, name: &str| {
            let mut security = security_context(kind, "", false);
            name.clone_into(&mut security.apparmor_profile);
            on.profile(&security)
        };
        assert_eq!(profile(None, "localhost/my profile").unwrap().as_deref(), Some("my profile"));
        assert_eq!(profile(None, "runtime/default").unwrap().as_deref(), Some(DEFAULT));
        assert_eq!(profile(None, "unconfined").unwrap(), None);
        assert_eq!(profile(Some(ProfileType::Unconfined), "localhost/none").unwrap(), None);
        assert!(matches!(profile(None, "localhost/none"), Err(Error::NotFound(_))));
        assert!(matches!(profile(None, "other"), Err(Error::Invalid(_))));
    }

    #[test]
    fn missing_parser_refuses_only_an_explicit_runtime_default_profile() {
        let (_dir, machine) = machine("Y\n", None);
        assert!(matches!(machine.profile(&security_context(None, "", false)), Ok(None)));
        let refused =
            machine.profile(&security_context(Some(ProfileType::RuntimeDefault), "", false)).unwrap_err();
        assert!(refused.to_string().contains("package apparmor"), "{refused}");
    }

    #[test]
    fn the_default_profile_of_an_earlier_process_is_replaced_once() {
        let (_dir, machine) = machine("Y\n", Some(WORKS));
        std::fs::write(machine.profiles(), "isopod-default (enforce)\n").unwrap();
        for _ in 0..3 {
            machine.profile(&security_context(None, "", false)).unwrap();
        }
        assert_eq!(std::fs::read_to_string(machine.profiles()).unwrap().lines().count(), 2);
    }

    #[test]
    fn parser_failure_includes_its_stderr() {
        let (_dir, machine) = machine("Y\n", Some("echo 'syntax error, line 3' >&2; exit 1"));
        let refused = machine.profile(&security_context(None, "", false)).unwrap_err();
        assert!(refused.to_string().ends_with("syntax error, line 3"), "{refused}");
    }

    #[test]
    fn a_parser_that_hangs_is_killed() {
        let (_dir, on) = machine("Y\n", Some("exec sleep 3600"));
        let error = run(&on.parser.unwrap(), "", Duration::from_millis(10)).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }
}
