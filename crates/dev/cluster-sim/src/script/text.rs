//! A script as text: YAML with one step per line.

use std::fmt;
use std::str::FromStr;

use anyhow::ensure;
use isopod_api::yaml;

use super::flow::{fields, flow, from_value, to_value};
use super::{Script, Step};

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
        from_value(&value).map_err(|error| {
            let mut steps = value["steps"].as_array().into_iter().flatten();
            match steps.find(|step| from_value::<Step>(step).is_err()) {
                Some(step) => anyhow::anyhow!("{error}, in `{}`", flow(step)),
                None => error.into(),
            }
        })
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
            assert_eq!(text.parse::<Script>().unwrap(), script, "{text}");
        }
    }

    #[test]
    fn an_error_shows_its_step() {
        let error = "steps:\n- wait: 1s # fine\n- fault: {flood: 1}".parse::<Script>().unwrap_err();
        assert!(error.to_string().ends_with("in `{fault: {flood: 1}}`"), "{error}");
    }
}
