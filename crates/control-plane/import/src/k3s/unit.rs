//! The arguments and environment in k3s' systemd unit, as its installer writes it and as drop-ins override it.
//!
//! This follows systemd.syntax(7) as far as such units need: continued lines, quotes, backslashes and variables.

use std::collections::BTreeMap;

/// What starts the service.
#[derive(Debug, Default)]
pub(super) struct Unit {
    command: String,
    /// The variables of `Environment=`.
    pub(super) environment: BTreeMap<String, String>,
    /// Files with more variables, which take precedence.
    pub(super) environment_files: Vec<String>,
}

impl Unit {
    /// Applies a unit file or a drop-in.
    pub(super) fn merge(&mut self, text: &str) {
        let mut joined = String::new();
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            joined.extend(line.strip_suffix('\\').map_or([line, "\n"], |start| [start, " "]));
        }
        for (key, value) in joined.lines().filter_map(|line| line.split_once('=')) {
            match (key.trim(), value.trim()) {
                ("ExecStart", command) => command.clone_into(&mut self.command),
                ("Environment", "") => self.environment.clear(),
                ("Environment", list) => {
                    self.environment.extend(words(list).iter().filter_map(|w| variable(w)))
                }
                ("EnvironmentFile", "") => self.environment_files.clear(),
                ("EnvironmentFile", path) => {
                    self.environment_files.push(path.trim_start_matches('-').replace("%N", "k3s"));
                }
                _ => {}
            }
        }
    }

    /// Applies one of the [`environment_files`](Self::environment_files).
    pub(super) fn merge_environment(&mut self, text: &str) {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        self.environment.extend(lines.filter_map(|line| variable(&words(line).join(" "))));
    }

    /// The arguments after `server`, or `None` if the unit runs something else.
    pub(super) fn server_arguments(&self) -> Option<Vec<String>> {
        let mut arguments = Vec::new();
        for word in words(&self.command) {
            match word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
                Some(name) => arguments.extend(words(self.environment.get(name).map_or("", String::as_str))),
                None => {
                    let expand = |word: String, (name, value): (&String, &String)| {
                        word.replace(&format!("${{{name}}}"), value)
                    };
                    arguments.push(self.environment.iter().fold(word, expand));
                }
            }
        }
        let start = arguments.iter().position(|word| word == "server")?;
        Some(arguments.split_off(start + 1))
    }
}

fn variable(assignment: &str) -> Option<(String, String)> {
    assignment.split_once('=').map(|(name, value)| (name.trim().to_owned(), value.to_owned()))
}

/// Splits at whitespace outside quotes.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.get_or_insert_default().extend(characters.next()),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            _ if quote.is_none() && character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSTALLED: &str = "[Service]\r
EnvironmentFile=-/etc/default/%N
EnvironmentFile=-/etc/systemd/system/k3s.service.env
ExecStartPre=-/sbin/modprobe overlay
ExecStart=/usr/local/bin/k3s \\\r
    server \\
\t'--node-label' \\
#\t'--docker' \\
\t'a=b c' \\

Restart=always
";

    #[test]
    fn the_installers_unit_is_read() {
        let mut unit = Unit::default();
        unit.merge(INSTALLED);
        assert_eq!(unit.server_arguments().unwrap(), ["--node-label", "a=b c"]);
        assert_eq!(unit.environment_files, ["/etc/default/k3s", "/etc/systemd/system/k3s.service.env"]);
    }

    #[test]
    fn a_drop_in_replaces_the_command_and_variables_are_expanded() {
        let mut unit = Unit::default();
        unit.merge(INSTALLED);
        unit.merge("[Service]\nEnvironment=\"MORE=-d /k3s\" NAME=a\nExecStart=\nExecStart=k3s server $MORE $UNSET --node-name=${NAME}");
        unit.merge_environment("# NAME=c\nNAME='b'\n");
        assert_eq!(unit.server_arguments().unwrap(), ["-d", "/k3s", "--node-name=b"]);
        unit.merge("ExecStart=k3s agent --server https://a:6443");
        assert_eq!(unit.server_arguments(), None);
    }
}
