//! Binaries by digest and architecture, and the copies of them that a node keeps in its data directory.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use anyhow::{Context, Result, bail, ensure};
use isopod_files::atomic::{Durability, Options};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// The running binary, also after its file was replaced.
pub(super) const OWN: &str = "/proc/self/exe";
/// Several times the size of a debug build.
pub(super) const BYTES_MAX: u64 = 1 << 30;
/// How long a binary may take to print its version.
const VERSION_TIME_MAX: Duration = Duration::from_secs(30);
const PREFIX: &str = "sha256-";
const EXECUTABLE: Options = Options { mode: 0o755, durability: Durability::PowerFailure };

/// The directory with everything about upgrades.
pub(super) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("upgrade")
}

/// The directory with binaries and orders, which a server offers to the other nodes.
pub fn served_directory(data_dir: &Path) -> PathBuf {
    directory(data_dir).join("files")
}

/// A SHA-256 digest in lower-case hexadecimal. It is displayed abbreviated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Digest(String);

impl Digest {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        ensure!(valid, "a SHA-256 digest has 64 hexadecimal digits");
        Ok(Self(text.to_ascii_lowercase()))
    }

    /// The digest and the length of the content. An upgrade reads each binary several times, and on a CPU without x86's
    /// SHA extensions ring is faster than the sha2 crate.
    fn of(content: impl Read) -> std::io::Result<(Self, u64)> {
        let mut content = BufReader::with_capacity(1 << 18, content);
        let (mut hash, mut bytes) = (ring::digest::Context::new(&ring::digest::SHA256), 0);
        while let part @ [_, ..] = content.fill_buf()? {
            hash.update(part);
            let length = part.len();
            content.consume(length);
            bytes += length as u64;
        }
        Ok((Self(hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()), bytes))
    }

    pub(super) fn hex(&self) -> &str {
        &self.0
    }

    pub(super) fn file_name(&self) -> String {
        format!("{PREFIX}{}", self.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        Self::parse(&text)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", &self.0[..12])
    }
}

/// The `e_machine` of an ELF header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Architecture(pub(super) u16);

impl Architecture {
    fn of_header(header: &[u8]) -> Option<Self> {
        let (&[0x7f, b'E', b'L', b'F', _, order, ..], Some(&[first, second])) = (header, header.get(18..20))
        else {
            return None;
        };
        Some(Self(u16::from_le_bytes(if order == 2 { [second, first] } else { [first, second] })))
    }

    fn of_file(path: &Path) -> Result<Self> {
        let mut header = Vec::new();
        File::open(path)
            .and_then(|file| file.take(20).read_to_end(&mut header))
            .with_context(|| format!("failed to read {}", path.display()))?;
        Self::of_header(&header).with_context(|| format!("{} is not an ELF executable", path.display()))
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            40 => f.write_str("arm"),
            62 => f.write_str("amd64"),
            183 => f.write_str("arm64"),
            243 => f.write_str("riscv64"),
            other => write!(f, "ELF machine {other}"),
        }
    }
}

/// What identifies a binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Binary {
    pub(super) digest: Digest,
    pub(super) architecture: Architecture,
    pub(super) bytes: u64,
}

impl Binary {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let failed = || format!("failed to read {}", path.display());
        let metadata = std::fs::metadata(path).with_context(failed)?;
        ensure!(metadata.is_file(), "{} is not a regular file", path.display());
        ensure!(metadata.len() <= BYTES_MAX, "{} is larger than 1 GiB", path.display());
        let architecture = Architecture::of_file(path)?;
        let (digest, bytes) = File::open(path).and_then(Digest::of).with_context(failed)?;
        Ok(Self { digest, architecture, bytes })
    }
}

/// The file that a process was started from, given its `/proc/PID/exe`.
pub(super) fn install_path(exe: &Path) -> Result<PathBuf> {
    let path = std::fs::read_link(exe).with_context(|| format!("failed to read {}", exe.display()))?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// Fails if the file cannot be replaced, as on a read-only filesystem.
pub(super) fn check_replaceable(path: &Path) -> Result<()> {
    nix::unistd::access(path.parent().unwrap_or(path), nix::unistd::AccessFlags::W_OK)
        .with_context(|| format!("cannot replace {}", path.display()))
}

/// Gives a new file the SELinux label of the one that it replaces. It would otherwise get that of its directory, and
/// the service would start without the right to label containers.
fn keep_label(old: &Path, new: &File) -> std::io::Result<()> {
    const LABEL: &str = "security.selinux";
    let (mut label, mut current) = ([0; 4096], [0; 4096]);
    let Ok(length) = rustix::fs::getxattr(old, LABEL, &mut label) else { return Ok(()) };
    let label = &label[..length];
    // A filesystem with one label for all its files refuses to set any.
    if rustix::fs::fgetxattr(new, LABEL, &mut current).is_ok_and(|length| current[..length] == *label) {
        return Ok(());
    }
    Ok(rustix::fs::fsetxattr(new, LABEL, label, rustix::fs::XattrFlags::empty())?)
}

/// Replaces `to` by renaming, since shims still run the old file.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = isopod_files::atomic::write_with(to, EXECUTABLE, |file| {
        std::io::copy(&mut File::open(from)?, file)?;
        keep_label(to, file)?;
        file.set_permissions(std::fs::Permissions::from_mode(EXECUTABLE.mode))
    });
    copied.with_context(|| format!("failed to copy {} to {}", from.display(), to.display()))
}

fn has_digest(path: &Path, digest: &Digest) -> bool {
    Binary::read(path).is_ok_and(|binary| binary.digest == *digest)
}

/// The binaries in a data directory, named by digest.
#[derive(Debug, Clone)]
pub(super) struct Binaries(PathBuf);

impl Binaries {
    pub(super) fn open(data_dir: &Path) -> Result<Self> {
        let path = served_directory(data_dir);
        isopod_pki::make_directory(&path)?;
        Ok(Self(path))
    }

    pub(super) fn path(&self, digest: &Digest) -> PathBuf {
        self.0.join(digest.file_name())
    }

    /// Whether there is an intact copy.
    pub(super) fn has(&self, digest: &Digest) -> bool {
        has_digest(&self.path(digest), digest)
    }

    /// Keeps a copy of `from`, unless there is one.
    pub(super) fn add(&self, from: &Path, digest: &Digest) -> Result<()> {
        if self.has(digest) {
            return Ok(());
        }
        copy(from, &self.path(digest))?;
        self.verify(digest)
    }

    /// Fails, and removes the copy, unless it has the digest that it is named after.
    pub(super) fn verify(&self, digest: &Digest) -> Result<()> {
        if self.has(digest) {
            return Ok(());
        }
        let path = self.path(digest);
        let _ = std::fs::remove_file(&path);
        bail!("{} is missing or has another digest", path.display())
    }

    /// The one of `binaries` that this machine can run.
    pub(super) fn select<'a>(&self, binaries: &'a [Binary]) -> Result<&'a Binary> {
        let own = Architecture::of_file(Path::new(OWN))?;
        binaries.iter().find(|binary| binary.architecture == own).with_context(|| {
            let architectures: Vec<String> =
                binaries.iter().map(|binary| binary.architecture.to_string()).collect();
            format!("this machine needs a binary for {own}, not for {}", architectures.join(" or "))
        })
    }

    /// Refuses another program, or one that cannot run here, before anything is stopped for it.
    pub(super) async fn check_runs(&self, digest: &Digest) -> Result<()> {
        let version = self.output(digest, "--version").await?;
        ensure!(version.starts_with("isopod "), "{digest} is not an isopod binary");
        Ok(())
    }

    /// Whether the binary is of a release that has `isopod upgrade`, and so serves and executes orders.
    pub(super) async fn supports_upgrades(&self, digest: &Digest) -> Result<bool> {
        let help = self.output(digest, "--help").await?;
        Ok(help.lines().any(|line| line.split_whitespace().next() == Some("upgrade")))
    }

    /// What the binary prints for one argument.
    pub(super) async fn output(&self, digest: &Digest, flag: &str) -> Result<String> {
        let mut command = tokio::process::Command::new(self.path(digest));
        command.arg(flag).stdin(Stdio::null()).kill_on_drop(true);
        let finished = async {
            loop {
                match command.output().await {
                    // A child that was forked during the download holds the file open until it calls exec.
                    Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    output => return output,
                }
            }
        };
        let failed = || format!("failed to run {} {flag}", self.path(digest).display());
        let output = tokio::time::timeout(VERSION_TIME_MAX, finished).await.with_context(failed)?;
        let output = output.with_context(failed)?;
        let hint = if output.status.code().is_none() {
            "; the file may be truncated: download it again"
        } else {
            ""
        };
        ensure!(output.status.success(), "{}: {}{hint}", failed(), output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Makes `path` this binary, unless it is.
    pub(super) fn install(&self, digest: &Digest, path: &Path) -> Result<()> {
        if has_digest(path, digest) { Ok(()) } else { copy(&self.path(digest), path) }
    }

    /// Like [`Binaries::install`], for the binary that this process runs. Clients wait meanwhile, so the file is not read
    /// if it is the running one, which the kernel lets nobody change.
    pub(super) fn reinstall_own(&self, digest: &Digest, path: &Path) -> Result<()> {
        let inode = |path: &Path| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
        let is_running = inode(path).is_some_and(|file| Some(file) == inode(Path::new(OWN)));
        if is_running { Ok(()) } else { self.install(digest, path) }
    }

    /// Removes all binaries but these.
    pub(super) fn prune<'a>(&self, keep: impl IntoIterator<Item = &'a Digest>) {
        let keep: Vec<String> = keep.into_iter().map(Digest::file_name).collect();
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.contains(PREFIX) && !keep.contains(&name) {
                // The next upgrade tries again.
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn elf(order: u8, machine: [u8; 2]) -> Vec<u8> {
        [&b"\x7fELF\x02"[..], &[order], &[0; 12], &machine].concat()
    }

    #[test]
    fn the_architecture_is_read_in_either_byte_order() {
        let name = |header: &[u8]| Architecture::of_header(header).map(|found| found.to_string());
        assert_eq!(name(&elf(1, [183, 0])).as_deref(), Some("arm64"));
        assert_eq!(name(&elf(2, [0, 22])).as_deref(), Some("ELF machine 22"));
        assert_eq!((name(b"\x7fELF\x02\x01"), name(b"#!/bin/sh\nexec /usr/bin/isopod")), (None, None));
    }

    #[test]
    fn a_replaced_binary_keeps_its_selinux_label() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (old, new) = (directory.path().join("isopod"), directory.path().join("next"));
        std::fs::write(&old, "old")?;
        std::fs::write(&new, "new")?;
        let (label, mut read) = (b"system_u:object_r:container_runtime_exec_t:s0\0", [0; 64]);
        rustix::fs::setxattr(&old, "security.selinux", label, rustix::fs::XattrFlags::empty())?;
        copy(&new, &old)?;
        let length = rustix::fs::getxattr(&old, "security.selinux", &mut read)?;
        assert_eq!((std::fs::read(&old)?, &read[..length]), (b"new".to_vec(), &label[..]));
        Ok(())
    }

    #[test]
    fn the_digest_of_content_longer_than_the_buffer_is_sha_256() -> Result<()> {
        // The third example of FIPS 180-2, appendix B.
        let expected = Digest::parse("cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0")?;
        assert_eq!(Digest::of(std::io::repeat(b'a').take(1_000_000))?, (expected, 1_000_000));
        Ok(())
    }

    #[test]
    fn a_rollback_reads_the_installed_file_only_if_it_is_not_the_running_one() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (store, file) = (Binaries::open(directory.path())?, directory.path().join("isopod"));
        // No file has this digest, so whatever is compared with it is replaced, which fails.
        let digest = Digest::parse(&"0".repeat(64))?;
        store.reinstall_own(&digest, Path::new(OWN))?;
        std::fs::write(&file, elf(1, [62, 0]))?;
        assert!(store.reinstall_own(&digest, &file).is_err());
        Ok(())
    }

    #[tokio::test]
    async fn a_truncated_binary_is_named_as_the_likely_cause_of_a_crash() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (store, file) = (Binaries::open(directory.path())?, directory.path().join("isopod"));
        std::fs::write(&file, &std::fs::read("/bin/true")?[..4096])?;
        let digest = Binary::read(&file)?.digest;
        store.add(&file, &digest)?;
        let error = store.output(&digest, "--version").await.expect_err("it crashes").to_string();
        assert!(error.ends_with("the file may be truncated: download it again"), "{error}");
        Ok(())
    }

    #[test]
    fn a_path_is_refused_as_a_digest() {
        assert!(serde_json::from_str::<Digest>(&format!("\"../{}\"", "a".repeat(61))).is_err());
        assert_eq!(Digest::parse(&"A".repeat(64)).expect("valid").to_string(), "sha256:aaaaaaaaaaaa");
    }

    #[test]
    fn the_binary_store_installs_prunes_and_refuses_a_wrong_digest() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (store, file) = (Binaries::open(directory.path())?, directory.path().join("isopod"));
        std::fs::write(&file, elf(1, [62, 0]))?;
        let first = Binary::read(&file)?.digest;
        store.add(&file, &first)?;
        std::fs::write(&file, elf(1, [183, 0]))?;
        let second = Binary::read(&file)?.digest;
        store.add(&file, &second)?;
        store.install(&first, &file)?;
        assert_eq!(Binary::read(&file)?.digest, first);
        store.prune([&first]);
        assert!(store.has(&first) && !store.has(&second));
        assert!(store.add(&file, &second).is_err());
        assert!(!store.path(&second).exists());
        Ok(())
    }
}
