//! Has the linker send calls of the C library to `src/isolation/libc.rs`.

const WRAPPED: [&str; 4] = ["clock_gettime", "dlsym", "getrandom", "pthread_create"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for function in WRAPPED {
        // The standard library refers to some only weakly, which takes nothing from an archive.
        println!(
            "cargo::rustc-link-arg=-Wl,--undefined={function},--undefined=__wrap_{function},--wrap={function}"
        );
    }
}
