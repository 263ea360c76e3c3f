//! Generates the descriptions of the OpenAPI documents, and the typed views.

mod casts;
mod descriptions;
mod names;
mod table;
mod views;

use std::path::PathBuf;

#[allow(clippy::disallowed_methods, reason = "Cargo's variables")]
fn main() {
    println!("cargo:rerun-if-changed=build");
    let directory = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    descriptions::write(&directory);
    let groups = table::read();
    std::fs::write(directory.join("views.rs"), views::source(&groups, &casts::read(&groups)))
        .expect("the disk has room");
}
