//! The kubelet's flags for static pods from a URL.

use anyhow::{Context, Result};
use clap::Args;
use isopod_kubelet::{Config, StaticPodUrl};
use std::collections::BTreeMap;
use std::time::Duration;

/// The URL, and how it is polled.
#[derive(Args, Debug, Clone, Default)]
pub(super) struct ManifestUrlFlags {
    /// URL that is polled for static pods, as a Pod or a PodList; upstream's staticPodURL
    #[arg(long, value_name = "URL", help_heading = "Node")]
    manifest_url: Option<String>,
    /// Request headers for --manifest-url, as NAME:VALUE,NAME:VALUE or as a JSON object of lists; may be repeated;
    /// upstream's staticPodURLHeader
    #[arg(long, value_name = "LIST", help_heading = "Node")]
    manifest_url_header: Vec<String>,
    /// Interval at which --manifest-url is polled [default: 20s]
    #[arg(long, value_parser = isopod_api::duration::parse, value_name = "DURATION", help_heading = "Node")]
    http_check_frequency: Option<Duration>,
}

/// The headers in one value of the flag. The configuration file's field arrives as JSON, since a value may have commas.
fn headers(text: &str) -> Option<Vec<(String, String)>> {
    if text.starts_with('{') {
        let lists: BTreeMap<String, Vec<String>> = serde_json::from_str(text).ok()?;
        let pairs = lists
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| (name.clone(), value.clone())));
        return Some(pairs.collect());
    }
    let pair = |pair: &str| {
        pair.split_once(':').map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
    };
    text.split(',').filter(|pair| !pair.is_empty()).map(pair).collect()
}

impl ManifestUrlFlags {
    pub(super) fn url(&self) -> Option<&str> {
        self.manifest_url.as_deref().filter(|url| !url.is_empty())
    }

    /// Applies the flags. They are not parsed by clap, whose errors would quote credentials.
    pub(super) fn apply(&self, config: &mut Config) -> Result<()> {
        let lists: Option<Vec<_>> = self.manifest_url_header.iter().map(|text| headers(text)).collect();
        let all = lists
            .context("--manifest-url-header: expected a name and a list of values for each header")?
            .concat();
        let source = self.url().map(|url| StaticPodUrl::new(url, &all, self.http_check_frequency));
        config.static_pod_url = source.transpose()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn headers_are_pairs_or_json() {
        let read = |text| super::headers(text).map(|pairs| format!("{pairs:?}").replace('"', ""));
        assert_eq!(read("a:x, b: y:z,,a:w").as_deref(), Some("[(a, x), (b, y:z), (a, w)]"));
        assert_eq!(read(r#"{"a":["x,y","z"]}"#).as_deref(), Some("[(a, x,y), (a, z)]"));
        assert_eq!([read("a"), read(r#"{"a":"x"}"#)], [None, None]);
    }
}
