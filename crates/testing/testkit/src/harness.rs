//! The command line of a test binary with `harness = false`: the part of libtest's that Cargo and cargo-nextest use.

/// libtest's options that take a value, apart from `--skip`.
const OPTIONS_WITH_VALUE: [&str; 5] = ["--color", "--format", "--logfile", "--test-threads", "-Z"];

/// Which tests a command line selects, and whether they are only listed.
#[derive(Debug, Default)]
pub struct Selection {
    filters: Vec<String>,
    skipped: Vec<String>,
    exact: bool,
    only_ignored: bool,
    list: bool,
}

impl Selection {
    /// Parses the arguments after the program's name. Options that select nothing, such as `--nocapture`, are ignored.
    pub fn parse(arguments: impl IntoIterator<Item = String>) -> Self {
        let (mut selection, mut arguments) = (Self::default(), arguments.into_iter());
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--exact" => selection.exact = true,
                "--ignored" => selection.only_ignored = true,
                "--list" => selection.list = true,
                "--skip" => selection.skipped.extend(arguments.next()),
                option if OPTIONS_WITH_VALUE.contains(&option) => {
                    arguments.next();
                }
                option if option.starts_with('-') => {
                    selection.skipped.extend(option.strip_prefix("--skip=").map(str::to_owned));
                }
                filter => selection.filters.push(filter.to_owned()),
            }
        }
        selection
    }

    /// Returns the tests to run. With `--list` it prints their names instead, and returns none.
    pub fn apply<'a, T>(&self, tests: &'a [(&'a str, T)]) -> Vec<&'a (&'a str, T)> {
        let selected = tests.iter().filter(|(name, _)| self.includes(name));
        if !self.list {
            return selected.collect();
        }
        for (name, _) in selected {
            println!("{name}: test");
        }
        Vec::new()
    }

    fn includes(&self, name: &str) -> bool {
        let matches = |pattern: &String| if self.exact { name == pattern } else { name.contains(pattern) };
        !self.only_ignored
            && (self.filters.is_empty() || self.filters.iter().any(matches))
            && !self.skipped.iter().any(matches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_tests_as_in_libtest() {
        let tests = [("pull", ()), ("pull_again", ()), ("push", ())];
        for (arguments, expected) in [
            ("", "pull pull_again push"),
            ("pull", "pull pull_again"),
            ("--exact pull --nocapture", "pull"),
            ("--test-threads 2 --skip=again", "pull push"),
            ("--skip pull", "push"),
            ("--ignored", ""),
            ("--list --format terse", ""),
        ] {
            let selection = Selection::parse(arguments.split_whitespace().map(str::to_owned));
            let names: Vec<&str> = selection.apply(&tests).iter().map(|(name, _)| *name).collect();
            assert_eq!(names.join(" "), expected, "{arguments}");
        }
    }
}
