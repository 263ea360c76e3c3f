//! `isopod version`, and the files of a release, read with the programs that users install them with.
//!
//! Compressing the real binary takes minutes, so the packages contain its first pages. The version, the manual pages and
//! the completions come from the real one.

mod scriptlets;

use crate::binary;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run, run_ok};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Each architecture's name for Debian and OCI, its name for rpm, and its `e_machine` in an ELF header.
const ARCHITECTURES: [(&str, &str, u8); 2] = [("amd64", "x86_64", 0x3e), ("arm64", "aarch64", 0xb7)];

pub(crate) fn source() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// A shell script that runs in `directory`, with the source tree in `$SOURCE`.
fn script(directory: &Path, text: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", text]).current_dir(directory).env("SOURCE", source()).env("HOST_ISOPOD", binary());
    command.env("SOURCE_DATE_EPOCH", "1700000000").env("LC_ALL", "C");
    command.env_remove("RELEASE_URL").env_remove("PGO_PROFILE");
    command
}

pub(crate) fn shell(directory: &Path, text: &str) -> Result<String> {
    run_ok(&mut script(directory, text))
}

/// Writes stand-ins for the binaries, `amd64` and `arm64`, and beside each this list of components.
fn write_stand_ins(directory: &Path, components: &str) -> Result<()> {
    let mut content = vec![0; 8192];
    fs::File::open(binary())?.read_exact(&mut content)?;
    content.extend(run_ok(Command::new(binary()).arg("version"))?.bytes());
    for (name, _, machine) in ARCHITECTURES {
        content[18] = machine;
        fs::write(directory.join(name), &content)?;
        fs::write(directory.join(format!("{name}.components.json")), components)?;
    }
    Ok(())
}

/// Makes a release of stand-ins in `directory/out`. Both have this machine's components, which needs no cross toolchain.
pub(crate) fn package(directory: &Path) -> Result<()> {
    let components = shell(directory, r#""$SOURCE/scripts/components" "$(dpkg --print-architecture)""#)?;
    write_stand_ins(directory, &components)?;
    shell(
        directory,
        r#"echo counts > profile
        PGO_PROFILE=profile RELEASE_URL=http://127.0.0.1:8000/v1 "$SOURCE/scripts/package" out amd64=amd64 arm64=arm64"#,
    )
    .map(drop)
}

#[test]
fn version_names_release_commit_and_kubernetes() -> Result<()> {
    let long = run_ok(Command::new(binary()).arg("version"))?;
    let [release, commit, kubernetes, served] = long.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("{long}")
    };
    assert_eq!(served, "Kubernetes versions: 1.34 1.35 1.36 1.37");
    assert_eq!(release, format!("isopod {VERSION}"));
    assert_eq!(run_ok(Command::new(binary()).arg("--version"))?, format!("{release}\n"));
    assert_eq!(run_ok(Command::new(binary()).args(["kubelet", "--version"]))?, format!("{kubernetes}\n"));
    let hash = commit.strip_prefix("commit ").context("no commit")?.trim_end_matches("-dirty");
    // A debug build records none.
    ensure!(hash == "unknown" || (hash.len() >= 40 && hash.bytes().all(|b| b.is_ascii_hexdigit())), "{long}");
    Ok(())
}

#[test]
fn a_release_is_complete_and_reproducible() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    package(directory)?;
    let has = |text: &str, wanted: &[&str]| -> Result<()> {
        let output = shell(directory, text)?;
        let missing = wanted.iter().find(|wanted| !output.contains(**wanted));
        ensure!(missing.is_none(), "{text}: no {missing:?} in {:.4000}", output);
        Ok(())
    };

    let listed = shell(directory, "cd out; sha256sum --check SHA256SUMS | sed 's/: OK$//'")?;
    assert_eq!(listed, shell(directory, "ls out | grep -vx SHA256SUMS")?);
    shell(directory, "cmp profile out/isopod-pgo-amd64.tar.gz")?;
    has("cat out/install.sh", &["\ndefault_url='http://127.0.0.1:8000/v1'\n"])?;
    let notices =
        ["\nglibc 2.", "\nlibseccomp 2.", "GNU LESSER GENERAL PUBLIC LICENSE", "\njs-yaml ", "\ntokio "];
    has("cat out/THIRD-PARTY-NOTICES", &notices)?;
    // The authors of C code in a crate, and of the console's YAML parser.
    has("cat out/THIRD-PARTY-NOTICES", &["Daan Leijen", "Vitaly Puzrin"])?;
    let unlisted = r#"cd "$SOURCE"; for file in crates/control-plane/console/files/vendor/*; do
        grep -qF "${file%%.*}." packaging/bundled.txt || echo "$file"; done"#;
    assert_eq!(shell(directory, unlisted)?, "", "missing from packaging/bundled.txt");

    for (arch, machine, _) in ARCHITECTURES {
        let tarball = format!("out/isopod-linux-{arch}.tar.gz");
        assert_eq!(
            shell(directory, &format!("tar -tf {tarball}"))?.replace('\n', " "),
            "LICENSE THIRD-PARTY-NOTICES isopod isopod-agent.default isopod-agent.service isopod-clusters.service isopod.service isopod.yaml "
        );
        has(
            &format!("tar -tvf {tarball} isopod; tar -xOf {tarball} isopod | cmp - {arch}"),
            &["-rwxr-xr-x 0/0"],
        )?;

        let (deb, rpm) =
            (format!("out/isopod_{VERSION}_{arch}.deb"), format!("out/isopod-{VERSION}-1.{machine}.rpm"));
        let files = [
            "/usr/lib/systemd/system/isopod-agent.service\n",
            "/usr/share/man/man1/isopod-server.1.gz\n",
            "/usr/share/bash-completion/completions/isopod\n",
            "/usr/share/doc/isopod/THIRD-PARTY-NOTICES\n",
        ];
        has(&format!("dpkg-deb --contents {deb}"), &files)?;
        has(&format!("dpkg-deb --field {deb}"), &[&format!("Architecture: {arch}\n")])?;
        shell(
            directory,
            &format!("dpkg-deb --fsys-tarfile {deb} | tar -xO ./usr/bin/isopod | cmp - {arch}"),
        )?;
        let query = format!("rpm --dbpath \"$PWD/db\" -qp {rpm}");
        has(&format!("{query} --list"), &files)?;
        let sum = shell(directory, &format!("sha256sum {arch} | cut -c-64"))?;
        let sum = sum.trim_end();
        has(
            &format!(
                "{query} --qf '%{{ARCH}} [%{{FILEDIGESTS}} %{{FILEMODES:perms}} %{{FILEUSERNAME}} %{{FILENAMES}},]'"
            ),
            &[
                machine,
                &format!("{sum} -rwxr-xr-x root /usr/bin/isopod,"),
                "-rw------- root /etc/isopod.yaml,",
            ],
        )?;

        has(
            &format!("skopeo --override-arch {arch} inspect --config oci-archive:out/isopod-image.tar"),
            &[&format!(r#""architecture": "{arch}""#)],
        )?;
        let sbom = shell(directory, &format!("jq -c . out/isopod-linux-{arch}.spdx.json"))?;
        for wanted in
            [sum, "pkg:cargo/tokio@", "/glibc@", "/libseccomp@", "pkg:npm/js-yaml@", "pkg:github/rust-lang/"]
        {
            ensure!(sbom.contains(wanted), "the SBOM lacks {wanted}");
        }
        for unwanted in ["pkg:cargo/proptest@", "pkg:cargo/serde_derive@", "pkg:cargo/isopod"] {
            ensure!(!sbom.contains(unwanted), "the SBOM has {unwanted}");
        }
    }

    // Later, from a copy of the source with other times and modes, over an earlier release.
    let again = r#"umask 077; mkdir copy again; here=$PWD
        (cd "$SOURCE"; cp -r scripts packaging install.sh LICENSE Cargo.toml "$here/copy")
        cp out/SHA256SUMS again; touch again/install.sh again/SHA256SUMS.sigstore.json
        export PGO_PROFILE=out/isopod-pgo-amd64.tar.gz
        TZ=Asia/Tokyo RELEASE_URL=http://127.0.0.1:8000/v1 copy/scripts/package again amd64="$PWD/amd64" arm64=arm64
        diff -rq out again"#;
    shell(directory, again).map(drop)
}

#[test]
fn bad_input_stops_with_one_message_and_no_files() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    write_stand_ins(directory, "[]")?;
    shell(directory, "echo text > text; head -c 64 arm64 > stale")?;
    for (arguments, wanted) in [
        ("out", "usage: scripts/package"),
        ("out riscv64=amd64", "unsupported architecture riscv64"),
        ("out amd64=nothing", "nothing does not exist"),
        ("out amd64=text", "text is not a binary for amd64 or arm64"),
        ("out amd64=arm64", "arm64 is a binary for arm64, not for amd64"),
        ("out amd64=amd64 arm64=stale", "stale was not built from commit"),
        (". amd64=amd64", "is not empty, and is not a release"),
    ] {
        let finished =
            run(&mut script(directory, &format!(r#""$SOURCE/scripts/package" {arguments}"#)), None)?;
        let one_message = finished.err.lines().count() == 1 && finished.err.contains(wanted);
        ensure!(!finished.ok && one_message, "{arguments}: {finished:?}");
        ensure!(!directory.join("out").exists(), "{arguments} left files");
    }
    Ok(())
}

/// The compiler would accept a profile that matches no function, and optimize nothing.
#[test]
fn a_pgo_profile_of_another_build_is_refused() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let profiles = r#"top=$SOURCE; . "$top/packaging/functions.sh"; pgo_inputs > inputs; tar -czf current inputs
        sed -i '1s/ [0-9.]*/ 1.0.0/' inputs; tar -czf stale inputs; echo text > text"#;
    shell(directory, profiles)?;
    for (profile, wanted) in [
        ("nothing", "nothing does not exist"),
        ("text", "text is not a profile from scripts/pgo-profile"),
        ("stale", "stale was recorded with another version of Rust"),
        // The next check, so that nothing is compiled.
        ("current", "unset RUSTFLAGS"),
    ] {
        let build = format!(r#"RUSTFLAGS= PGO_PROFILE={profile} "$SOURCE/scripts/build-dist" amd64"#);
        let finished = run(&mut script(directory, &build), None)?;
        let one_message = finished.err.lines().count() == 1 && finished.err.contains(wanted);
        ensure!(!finished.ok && one_message, "{profile}: {finished:?}");
    }
    Ok(())
}
