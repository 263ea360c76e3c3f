//! Commands print with the macros of `isopod-cli`. Those of the standard library have the same names, and panic when
//! the reader of a pipe has exited.

use super::{check, files, root};

#[test]
fn command_crates_print_with_the_macros_of_isopod_cli() {
    check("toml", |path, manifest| {
        if !manifest.contains("\nisopod-cli.workspace") {
            return None;
        }
        let mut sources = Vec::new();
        files(&root().join(path).with_file_name("src"), "rs", &mut sources);
        let code: String =
            sources.iter().map(|path| std::fs::read_to_string(path).expect("a text")).collect();
        let prints = code.contains("print!(") || code.contains("println!(");
        (prints && !code.contains("#[macro_use]\nextern crate isopod_cli;"))
            .then(|| "the crate prints, but lacks `#[macro_use] extern crate isopod_cli;`".to_owned())
    });
}
