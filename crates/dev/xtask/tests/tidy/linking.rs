//! `cargo install` gives a static program also from outside the checkout, where no configuration of cargo's reaches. A
//! release build has its functions in the recorded order.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::root;

/// A library as `libseccomp` is one: where its build script finds it, the system's shared libraries are too.
const LIBRARY: [(&str, &str); 3] = [
    ("system/Cargo.toml", "[package]\nname = \"system\"\nedition = \"2024\"\nbuild = \"build.rs\"\n"),
    (
        "system/build.rs",
        r#"fn main() {
            let asked = std::process::Command::new("cc").arg("-print-file-name=libc.so").output().unwrap();
            let library = String::from_utf8(asked.stdout).unwrap();
            println!("cargo::rustc-link-search=native={}", library.trim().trim_end_matches("/libc.so"));
            println!("cargo::rustc-link-lib=dylib=seccomp");
        }"#,
    ),
    ("system/src/lib.rs", "unsafe extern \"C\" { pub safe fn seccomp_api_get() -> u32; }\n"),
];

const PROGRAM: &str = r#"fn main() {
    assert!(std::panic::catch_unwind(|| { system::seccomp_api_get(); panic!() }).is_err());
    println!("runs");
}"#;

/// Whether a program of 64 bits names an interpreter, which loads shared libraries.
fn is_dynamic(program: &[u8]) -> bool {
    let number = |at: usize, bytes: usize| {
        program[at..at + bytes].iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    let (table, size, count) = (number(0x20, 8), number(0x36, 2), number(0x38, 2));
    (0..count).any(|entry| number(table + entry * size, 4) == 3)
}

/// Builds a program of these files with the product's build script.
fn build(name: &str, files: &[(&str, &str)], arguments: &[&str]) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let manifest = format!(
        "[package]\nname = \"program\"\nedition = \"2024\"\nbuild = {:?}\n\
         [dependencies]\nsystem = {{ path = \"system\" }}\n[workspace]\n",
        root().join("crates/isopod/build.rs")
    );
    for (name, text) in LIBRARY.iter().chain(files).chain(&[("Cargo.toml", manifest.as_str())]) {
        let path = directory.join(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        std::fs::write(path, text).expect("written");
    }
    let mut build = Command::new(env!("CARGO"));
    // Cargo looks for its configuration from the working directory on.
    build.args(["build", "--offline", "--manifest-path"]).arg(directory.join("Cargo.toml")).current_dir("/");
    build.args(arguments);
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("LIBSECCOMP_") || name.contains("RUSTFLAGS") || name.starts_with("CARGO_BUILD_") {
            build.env_remove(&*name);
        }
    }
    let built = build.env("CARGO_TARGET_DIR", directory.join("target")).output().expect("cargo runs");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let is_release = arguments.contains(&"--release");
    directory.join(if is_release { "target/release/program" } else { "target/debug/program" })
}

#[test]
fn the_products_build_script_links_statically_by_itself() {
    let program = build("linking", &[("src/main.rs", PROGRAM)], &[]);
    assert!(!is_dynamic(&std::fs::read(&program).expect("a program")), "it needs shared libraries");
    let output = Command::new(program).output().expect("it starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "runs\n", "{output:?}");
}

#[test]
#[cfg(target_arch = "x86_64")]
fn a_release_build_orders_functions_by_a_list_that_is_out_of_date() {
    const PROGRAM: &str = r#"
        use std::hint::black_box;
        fn a() { black_box(1); }
        fn b() { black_box(2); }
        fn generic<const IS_LONG: bool>() { if IS_LONG { println!("{}{}", black_box(3), black_box(4)); } }
        fn main() {
            let mut all = [(a as fn(), "a"), (b, "b"), (generic::<false>, "short"), (generic::<true>, "long")];
            all.sort_by_key(|(function, _)| *function as usize);
            println!("{}", all.map(|(_, name)| name).join(" "));
        }"#;
    let list = "7program7generic 9999\n7program4gone 5\n7program1b 1\n7program1a 1\n";
    let [script, awk] = ["ordered", "order.awk"]
        .map(|name| std::fs::read_to_string(root().join("crates/isopod/link").join(name)).expect("a script"));
    let files = [
        ("src/main.rs", PROGRAM),
        ("link/ordered", &script),
        ("link/order.awk", &awk),
        ("link/functions", list),
    ];
    let output = Command::new(build("ordering", &files, &["--release"])).output().expect("it starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "long b a short\n", "{output:?}");
}

#[test]
#[cfg(target_arch = "x86_64")]
fn a_release_build_links_with_a_compiler_from_rustflags_that_takes_no_wrapper() {
    use std::os::unix::fs::PermissionsExt;
    let compiler = Path::new(env!("CARGO_TARGET_TMPDIR")).join("compiler");
    let script = "#!/bin/sh\ncase \" $* \" in *' -wrapper '*) exit 1 ;; esac\nexec cc \"$@\"\n";
    std::fs::write(&compiler, script).expect("written");
    std::fs::set_permissions(&compiler, std::fs::Permissions::from_mode(0o755)).expect("executable");
    let flags = format!("--config=build.rustflags=['-C', 'linker={}']", compiler.display());
    let program = build("other-compiler", &[("src/main.rs", PROGRAM)], &["--release", &flags]);
    let output = Command::new(program).output().expect("it starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "runs\n", "{output:?}");
}

#[test]
fn a_linker_that_cannot_order_functions_links_unless_the_order_is_required() {
    let link = |required: &str| {
        let mut script = Command::new("sh");
        script.arg(root().join("crates/isopod/link/ordered")).env("ISOPOD_REQUIRE_ORDER", required);
        // A linker that refuses all further options.
        script.args(["sh", "-c", r#"[ $# = 1 ] && echo "$1""#, "linker", "an object"]);
        let output = script.output().expect("it starts");
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!([link(""), link("1")], [(true, "an object\n".to_owned()), (false, String::new())]);
}
