//! A script as text: YAML with one step per line.

use std::fmt;
use std::str::FromStr;

use anyhow::{anyhow, ensure};
use isopod_api::{facts, yaml};

use super::flow::{fields, flow, from_value, to_value};
use super::{Script, Step};

const EXAMPLE: &str = "a short script is `steps: [{wait: 10s}]`";

impl Script {
    /// Reads a user's file, in any Unicode encoding, and checks its kinds.
    ///
    /// The process of a run uses [`FromStr`], which leaves the API's tables to be loaded once the release is selected.
    ///
    /// # Errors
    /// If the file is not a script, or a step names an unknown kind.
    pub fn read(bytes: &[u8]) -> anyhow::Result<Self> {
        let script: Self = yaml::text(bytes)?.parse()?;
        for (step, number) in script.steps.iter().zip(1..) {
            let Some(kind) = step.kind() else { continue };
            ensure!(
                is_known(kind),
                "step {number}: unknown kind {kind:?}; kinds are written like Pod or ReplicaSet"
            );
        }
        Ok(script)
    }
}

/// The allocated node ports are an object of the store that no resource serves.
fn is_known(kind: &str) -> bool {
    kind == "RangeAllocation" || facts::builtin().resources().iter().any(|resource| resource.kind == kind)
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed: {}\nsetup: {}", self.seed, flow(&to_value(&self.setup)))?;
        writeln!(f, "steps:{}", if self.steps.is_empty() { " []" } else { "" })?;
        self.steps.iter().try_for_each(|step| writeln!(f, "- {}", fields(&to_value(step))))
    }
}

impl FromStr for Script {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let yaml::Read { value, duplicates, .. } = yaml::read(text.as_bytes())?;
        ensure!(duplicates.is_empty(), "{}", duplicates.join("; "));
        ensure!(!value.is_null(), "it is empty; {EXAMPLE}");
        ensure!(value.as_object().is_some(), "it has no `steps:`; {EXAMPLE}");
        for (step, number) in value["steps"].as_array().into_iter().flatten().zip(1..) {
            from_value::<Step>(step)
                .map_err(|error| anyhow!("step {number}: {error}, in `{}`", flow(step)))?;
        }
        Ok(from_value(&value)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate;

    #[test]
    fn generated_scripts_are_read_as_they_were_written() {
        for script in (0..100).chain([u64::MAX]).map(generate::script) {
            let text = script.to_string();
            assert_eq!(text.lines().count(), 3 + script.steps.len());
            assert_eq!(Script::read(text.as_bytes()).unwrap(), script, "{text}");
        }
    }

    #[test]
    fn an_error_shows_its_step() {
        let error = "steps:\n- wait: 1s # fine\n- fault: {flood: 1}".parse::<Script>().unwrap_err();
        assert!(error.to_string().ends_with("in `{fault: {flood: 1}}`"), "{error}");
        assert!(error.to_string().starts_with("step 2: "), "{error}");
    }

    #[test]
    fn mistakes_are_explained() {
        for (text, explanation) in [
            ("", "it is empty"),
            ("# nothing\n", "it is empty"),
            ("- wait: 1s", "it has no `steps:`"),
            ("steps: [{wait: 5}]", "step 1: 5 is not a duration such as 250ms"),
            ("steps: [{wait: soon}]", "step 1: \"soon\" is not a duration such as 250ms"),
            ("steps: [{wait: 1s}, {do: {create: {kind: Pdo}}}]", "step 2: unknown kind \"Pdo\""),
            ("steps: [{try: {delete: {target: {kind: pods}}}}]", "step 1: unknown kind \"pods\""),
            ("steps: [{expect: {of: {kind: Pdo}, count: 0}}]", "step 1: unknown kind"),
            ("steps: [{fault: {failProbes: {pod: {kind: Pdo}, lasts: 1s}}}]", "step 1: unknown kind"),
        ] {
            let error = Script::read(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(explanation), "{text}: {error}");
        }
    }

    #[test]
    fn utf_16_is_read() {
        let text = "steps: [{wait: 1s}]";
        let bytes: Vec<_> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Script::read(&bytes).unwrap(), text.parse().unwrap());
    }
}
