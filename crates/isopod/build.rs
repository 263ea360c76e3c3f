//! Links isopod as one static binary, wherever it is built, orders its functions, and records its commit.
//!
//! In a checkout, `.cargo/config.toml` requests static linking. `cargo install` from elsewhere does not read that file,
//! and a build script cannot enable the target feature. In that case, the C library names that the compiler would link
//! dynamically are redirected to their static archives.

#[path = "src/version/commit.rs"]
mod commit;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// What the compiler names as shared libraries, and the archives that stand in for them.
const ARCHIVES: [(&str, &str); 8] = [
    ("c", "-l:libc.a -lgcc_eh -lgcc"),
    ("gcc_s", "-lgcc_eh -lgcc"),
    ("seccomp", "-l:libseccomp.a"),
    ("m", "-l:libm.a"),
    ("util", "-l:libutil.a"),
    ("rt", "-l:librt.a"),
    ("pthread", "-l:libpthread.a"),
    ("dl", "-l:libdl.a"),
];

/// The functions of the C library that `src/host_libc.rs` replaces.
const WRAPPED: [&str; 4] = ["__libc_dlopen_mode", "dlopen", "gai_strerror", "getaddrinfo"];

/// Lays scripts for the linker under the names of the shared libraries, where it looks first.
fn link_statically(directory: &Path) -> Result<(), Box<dyn Error>> {
    for (name, archives) in ARCHIVES {
        fs::write(directory.join(format!("lib{name}.so")), format!("GROUP ( {archives} )\n"))?;
    }
    // Cargo names a directory of a build script's own before all others. An argument for the linker would come after the
    // system's, which a build script names for libseccomp, and the program would be neither static nor dynamic.
    println!("cargo::rustc-link-search=native={}", directory.display());
    println!("cargo::rustc-link-arg=-static-pie");
    Ok(())
}

fn linker() -> Command {
    Command::new(env::var_os("RUSTC_LINKER").unwrap_or_else(|| "cc".into()))
}

/// Whether the linker finds libseccomp's archive, or somebody has said where it is.
fn has_libseccomp() -> bool {
    const ARCHIVE: &str = "libseccomp.a";
    println!("cargo::rerun-if-env-changed=LIBSECCOMP_LIB_PATH");
    if env::var_os("LIBSECCOMP_LIB_PATH").is_some_and(|path| PathBuf::from(path).join(ARCHIVE).exists()) {
        return true;
    }
    // Of a file that it does not find, the compiler prints the bare name. One that is not there will say so itself.
    let asked = linker().arg(format!("-print-file-name={ARCHIVE}")).output();
    asked.map_or(true, |answer| Path::new(String::from_utf8_lossy(&answer.stdout).trim()).is_absolute())
}

/// The commit for `isopod version`: `ISOPOD_COMMIT` if it is set, else that of the checkout or source archive.
fn source_commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=ISOPOD_COMMIT");
    if let Some(value) = env::var("ISOPOD_COMMIT").ok().filter(|value| !value.is_empty()) {
        return Some(value);
    }
    // Otherwise every commit would recompile the debug binary and all tests of this package.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        return None;
    }
    let commit = commit::find(Path::new("../.."))?;
    for path in &commit.inputs {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    Some(commit.hash)
}

/// Has GCC run the linker through `link/ordered`. Unlike a setting of the linker in Cargo, this concerns no other crate.
fn order_functions() -> Result<(), Box<dyn Error>> {
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    // A profile for PGO brings an order of its own, and `linker` does not know of a compiler that `-C linker` selects.
    let is_in_the_way = |flag: &str| {
        flag.contains("symbol-ordering-file")
            || flag.trim_start_matches("-C").trim_start_matches("--codegen=").starts_with("linker")
    };
    let is_gcc = || linker().arg("-dumpspecs").output().is_ok_and(|output| output.status.success());
    // Cargo replays this script's output in a checkout that has moved, and then corrects only the paths in this directory.
    let directory = env::var("OUT_DIR")?;
    // GCC splits the argument at commas.
    if flags.split('\x1f').any(is_in_the_way) || directory.contains(',') || !is_gcc() {
        return Ok(());
    }
    println!("cargo::rerun-if-changed=link");
    for name in ["ordered", "order.awk", "functions"] {
        // A copy would keep the mode of a read-only source, and could not be replaced.
        fs::write(Path::new(&directory).join(name), fs::read(Path::new("link").join(name))?)?;
    }
    println!("cargo::rustc-link-arg-bins=-wrapper");
    println!("cargo::rustc-link-arg-bins=sh,{directory}/ordered");
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=ISOPOD_COMMIT={}", source_commit().as_deref().unwrap_or("unknown"));
    if !has_libseccomp() {
        println!(
            "cargo::error=libseccomp.a is missing; `scripts/install-deps` installs it, or names its package"
        );
        return Ok(());
    }
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let gnu = env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|env| env == "gnu");
    if gnu && !features.split(',').any(|feature| feature == "crt-static") {
        link_statically(&PathBuf::from(env::var("OUT_DIR")?))?;
    }
    // The tidy test links another program with this script.
    if Path::new("src/host_libc.rs").exists() {
        for function in WRAPPED {
            println!("cargo::rustc-link-arg-bins=-Wl,--wrap={function}");
        }
        if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
            println!("cargo::rerun-if-changed=src/disk_waits.txt");
            for function in fs::read_to_string("src/disk_waits.txt")?.split_whitespace() {
                // The standard library refers to some only weakly, which takes nothing from an archive.
                println!("cargo::rustc-link-arg-bins=-Wl,--undefined={function},--wrap={function}");
            }
        }
    }
    // Cargo's own `strip` does not reach a package whose profile has settings of its own.
    println!("cargo::rerun-if-env-changed=ISOPOD_KEEP_SYMBOLS");
    if env::var_os("ISOPOD_KEEP_SYMBOLS").is_none() {
        println!("cargo::rustc-link-arg-bins=-Wl,--strip-all");
    }
    // Rust links this target by LLD, which can do both: functions with the same code, of which generic code has
    // thousands, become one, and the list of places to relocate at a start is written in a few bits each.
    // Equal constants must stay apart (no `--ignore-data-address-equality`): allocation fails in a binary that folds them.
    if env::var("TARGET").is_ok_and(|target| target == "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all");
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
        if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
            order_functions()?;
        }
    }
    Ok(())
}
