//! An emulated arm64 machine on a test's network, which takes commands on its console.

use anyhow::{Context, Result, bail, ensure};
use isopod_testkit::{Host, Image, run_ok};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use tempfile::TempDir;

/// Replaces a host's link by a bridge to a tap device, so that the machine can have the host's address.
const BRIDGE: &str = "ip address flush dev eth0; ip tuntap add tap0 mode tap; ip link add br0 up type bridge; \
                      ip link set eth0 master br0; ip link set tap0 master br0 up";
/// Precedes the exit status of each command.
const STATUS: &str = "vm: status ";

/// The kernel's page size.
#[derive(Clone, Copy)]
pub(super) enum PageSize {
    Kib4 = 4,
    Kib16 = 16,
}

/// The cross-compiled binary: `ISOPOD_ARM64`, or the one that `make build-arm64` builds.
pub(super) fn arm64_binary() -> Result<PathBuf> {
    let built = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .ancestors()
        .map(|directory| directory.join("aarch64-unknown-linux-gnu/release/isopod"))
        .find(|file| file.is_file());
    let named = std::env::var_os("ISOPOD_ARM64").map(PathBuf::from);
    named.or(built).context("no arm64 binary: run `make build-arm64`, or set ISOPOD_ARM64")
}

/// Writes `test.local/ARCHITECTURE:1`, with the busybox that `scripts/vm-arm64` has unpacked.
fn write_image(root: &Path, debian: &str, architecture: &'static str, directory: &Path) -> Result<PathBuf> {
    let busybox = root.join(format!("target/tools/{debian}-busybox/usr/bin/busybox"));
    let mut image = Image::new(&format!("test.local/{architecture}:1")).copy(&busybox, "/bin/busybox")?;
    for applet in ["cat", "grep", "httpd", "sh", "sleep", "tail", "unshare", "wget"] {
        image = image.link(&format!("/bin/{applet}"), "busybox");
    }
    image.env = vec!["PATH=/bin".to_owned()];
    image.architecture = Some(architecture);
    image.write(directory)
}

/// A running machine with `isopod` in its path and image archives in `/test`. Dropping it powers it off.
pub(super) struct Machine {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    _directory: TempDir,
}

impl Machine {
    /// Boots a machine in the place of `host`, with more kernel `parameters`.
    pub(super) fn boot(host: &Host, page_size: PageSize, parameters: &str) -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let (script, kib) = (root.join("scripts/vm-arm64"), page_size as u8);
        // The downloads need this machine's own network.
        run_ok(std::process::Command::new(&script).arg(format!("{kib}k")))?;
        let directory = tempfile::tempdir()?;
        std::fs::copy(arm64_binary()?, directory.path().join("isopod")).context("copy the arm64 binary")?;
        write_image(&root, "arm64", "arm64", directory.path())?;
        write_image(&root, "armhf", "arm", directory.path())?;

        run_ok(host.command("sh").args(["-ec", BRIDGE]))?;
        let mut process = host
            .command(&script.to_string_lossy())
            .arg(format!("{kib}k"))
            .arg(directory.path())
            .envs([("VM_TAP", "tap0"), ("VM_PARAMETERS", parameters), ("VM_SECONDS_MAX", "1500")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = process.stdin.take().context("the console's input")?;
        let output = BufReader::new(process.stdout.take().context("the console's output")?);
        let mut machine = Machine { process, input, output, _directory: directory };
        machine.read_until("vm: ready")?;
        let address = host.address;
        machine.run(&format!("ip address add {address}/24 dev eth0 && ip link set eth0 up"))?;
        machine.run("ip route add default via 192.168.77.1")?;
        let found = machine.run("grep -m 1 KernelPageSize /proc/self/smaps")?;
        ensure!(found.ends_with(&format!(" {kib} kB")), "{found}");
        Ok(machine)
    }

    /// The console's text before `marker`, and the rest of that line.
    fn read_until(&mut self, marker: &str) -> Result<(String, String)> {
        let mut text = String::new();
        // The script limits the machine's life, and so this wait.
        loop {
            let mut line = Vec::new();
            if self.output.read_until(b'\n', &mut line)? == 0 {
                bail!("the machine ended before {marker:?}:\n{text}");
            }
            text += &String::from_utf8_lossy(&line);
            if let Some((before, after)) = text.split_once(marker) {
                return Ok((before.trim_end().to_owned(), after.trim().to_owned()));
            }
        }
    }

    /// Runs one line of shell, and returns whether it succeeded and what it printed.
    pub(super) fn try_run(&mut self, command: &str) -> Result<(bool, String)> {
        writeln!(self.input, "({command}) < /dev/null 2>&1; echo {STATUS}$?")?;
        let (output, status) = self.read_until(STATUS)?;
        Ok((status == "0", output))
    }

    /// Runs one line of shell that must succeed, and returns what it printed.
    pub(super) fn run(&mut self, command: &str) -> Result<String> {
        let (ok, output) = self.try_run(command)?;
        ensure!(ok, "{command} failed:\n{output}");
        Ok(output)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Only a test that has failed leaves a log behind.
        if let Ok(logs) = self.run("tail -n 60 /var/lib/isopod/*.log && dmesg | tail") {
            println!("{logs}");
        }
        let _ = writeln!(self.input, "poweroff -f");
        let _ = self.process.wait();
    }
}
