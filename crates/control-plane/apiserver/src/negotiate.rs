//! Content negotiation: parses `Accept` and `Content-Type`.

use isopod_api::status::Status;

pub use isopod_api::codec::MediaType as Media;

/// Value of the `Content-Type` header of a watch.
pub fn watch_content_type(media: Media) -> &'static str {
    match media {
        Media::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        other => other.as_str(),
    }
}

/// The format of a request body by its `Content-Type`; the default is JSON.
pub fn of_body(content_type: Option<&str>) -> Result<Media, Status> {
    let text = content_type.unwrap_or_default();
    if let Some(media) = Media::from_content_type(text) {
        return Ok(media);
    }
    match text.split(';').next().unwrap_or_default().trim() {
        // curl and `kubectl --raw` send these by default.
        "*/*" | "application/x-www-form-urlencoded" | "text/plain" => Ok(Media::Json),
        _ => Err(Status::unsupported_media_type(SUPPORTED)),
    }
}

const SUPPORTED: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";
const SUPPORTED_CUSTOM: &str = "application/json, application/yaml";
const SUPPORTED_WATCH: &str =
    "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// What objects are turned into before they are sent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Target {
    /// As they are.
    #[default]
    Object,
    /// A `meta.k8s.io` Table of this version.
    Table(String),
    /// Metadata alone, in this version of `meta.k8s.io`; a list if the request is a list.
    Metadata(String),
}

/// The negotiated response format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accept {
    /// Serialization.
    pub media: Media,
    /// Transformation.
    pub target: Target,
    /// Indented JSON.
    pub pretty: bool,
    /// Whether gzip may be used.
    pub gzip: bool,
}

impl Default for Accept {
    fn default() -> Accept {
        Accept { media: Media::Json, target: Target::Object, pretty: false, gzip: false }
    }
}

/// One range of an `Accept` header.
#[derive(Debug, PartialEq)]
pub struct Range<'h> {
    /// `type/subtype`.
    pub media: &'h str,
    /// Other parameters than `q`.
    pub params: Vec<(&'h str, &'h str)>,
    quality: f32,
}

impl<'h> Range<'h> {
    /// A parameter, empty when absent.
    pub fn param(&self, name: &str) -> &'h str {
        self.params.iter().find(|(k, _)| *k == name).map_or("", |(_, v)| *v)
    }
}

/// The ranges of an `Accept` header, best first. As in upstream, `q=0` puts a range last and does not exclude it.
pub fn ranges(header: &str) -> Vec<Range<'_>> {
    let mut ranges: Vec<Range<'_>> = header
        .split(',')
        .map(|part| {
            let mut pieces = part.split(';').map(str::trim);
            // Java's default header has a bare `*`.
            let media = pieces.next().map_or("", |media| if media == "*" { "*/*" } else { media });
            let mut range = Range { media, params: Vec::new(), quality: 1.0 };
            for (key, value) in pieces.filter_map(|p| p.split_once('=')) {
                let (key, value) = (key.trim_end(), value.trim_start().trim_matches('"'));
                if key == "q" {
                    range.quality = value.parse().unwrap_or(0.0);
                } else {
                    range.params.push((key, value));
                }
            }
            range
        })
        .filter(|r| !r.media.is_empty())
        .collect();
    let wildcards = |range: &Range<'_>| range.media.matches('*').count();
    ranges.sort_by(|a, b| b.quality.total_cmp(&a.quality).then_with(|| wildcards(a).cmp(&wildcards(b))));
    ranges
}

/// The media type that a range selects.
pub(crate) fn media_of(range: &str) -> Option<Media> {
    match range {
        "application/json" | "*/*" | "application/*" => Some(Media::Json),
        "application/yaml" => Some(Media::Yaml),
        "application/vnd.kubernetes.protobuf" => Some(Media::Protobuf),
        _ => None,
    }
}

/// What an endpoint can produce.
#[derive(Clone, Copy)]
struct Offer {
    tables: bool,
    metadata: bool,
    /// Whether whole objects have a protobuf form.
    protobuf: bool,
    yaml: bool,
    /// The media types that a 406 lists.
    supported: &'static str,
}

const EVERYTHING: Offer =
    Offer { tables: true, metadata: true, protobuf: true, yaml: true, supported: SUPPORTED };

/// Negotiates the response format for objects.
pub fn objects(headers: &http::HeaderMap) -> Result<Accept, Status> {
    pick(headers, EVERYTHING)
}

/// The same for custom resources, which have no protobuf form.
pub fn custom_objects(headers: &http::HeaderMap) -> Result<Accept, Status> {
    pick(headers, Offer { protobuf: false, supported: SUPPORTED_CUSTOM, ..EVERYTHING })
}

/// Negotiates the response format where no Table exists, such as for a review.
pub fn without_tables(headers: &http::HeaderMap) -> Result<Accept, Status> {
    pick(headers, Offer { tables: false, ..EVERYTHING })
}

/// Negotiates the format of a document that is no object, such as a `Status` or a list of API groups.
pub fn document(headers: &http::HeaderMap) -> Result<Accept, Status> {
    pick(headers, Offer { tables: false, metadata: false, ..EVERYTHING })
}

/// Negotiates the format of a watch, which is never YAML.
pub fn watch(headers: &http::HeaderMap, is_custom: bool) -> Result<Accept, Status> {
    let offer = Offer { protobuf: !is_custom, yaml: false, supported: SUPPORTED_WATCH, ..EVERYTHING };
    pick(headers, offer).map_err(|refused| {
        // A format that no list has either gets the error of a list.
        let list = if is_custom { custom_objects(headers) } else { objects(headers) };
        list.err().unwrap_or(refused)
    })
}

/// Whether the client takes a response compressed with gzip.
pub fn accepts_gzip(headers: &http::HeaderMap) -> bool {
    let encodings = headers.get(http::header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    encodings.is_some_and(|text| text.split(',').any(|encoding| encoding.trim().starts_with("gzip")))
}

fn pick(headers: &http::HeaderMap, offer: Offer) -> Result<Accept, Status> {
    let gzip = accepts_gzip(headers);
    let header = headers.get(http::header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if matches!(header, "" | "application/json") {
        return Ok(Accept { gzip, ..Accept::default() });
    }
    for range in ranges(header) {
        let Some(media) = media_of(range.media).filter(|media| offer.yaml || *media != Media::Yaml) else {
            continue;
        };
        if !matches!(range.param("stream"), "" | "watch") || !range.param("sv").is_empty() {
            continue;
        }
        let (group, version) = (range.param("g"), range.param("v"));
        let meta = group == "meta.k8s.io" && matches!(version, "v1" | "v1beta1");
        let target = match range.param("as") {
            "" if media == Media::Protobuf && !offer.protobuf => continue,
            "" if group.is_empty() && version.is_empty() => Target::Object,
            "Table" if offer.tables && meta && media != Media::Protobuf => Target::Table(version.to_owned()),
            "PartialObjectMetadata" | "PartialObjectMetadataList" if offer.metadata && meta => {
                Target::Metadata(version.to_owned())
            }
            _ => continue,
        };
        return Ok(Accept { media, target, pretty: range.param("pretty") == "1", gzip });
    }
    Err(Status::not_acceptable(offer.supported))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pick(accept: &str) -> Option<(Media, Target)> {
        let mut headers = http::HeaderMap::new();
        headers.insert(http::header::ACCEPT, accept.parse().unwrap());
        objects(&headers).ok().map(|a| (a.media, a.target))
    }

    #[test]
    fn accept_header_selects_media_type_and_target() {
        for (accept, want) in [
            ("*/*", Some((Media::Json, Target::Object))),
            ("application/json;q=0.5, application/yaml", Some((Media::Yaml, Target::Object))),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
                Some((Media::Json, Target::Table("v1".into()))),
            ),
            (
                "application/json;as=Table;v=v9;g=meta.k8s.io,application/json",
                Some((Media::Json, Target::Object)),
            ),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
                Some((Media::Protobuf, Target::Metadata("v1".into()))),
            ),
            ("text/html", None),
            ("*/*, application/yaml", Some((Media::Yaml, Target::Object))),
            ("text/html, *; q=.2", Some((Media::Json, Target::Object))),
            ("application/json;q=0", Some((Media::Json, Target::Object))),
            (
                "application/json; as = Table; g=meta.k8s.io; v=v1",
                Some((Media::Json, Target::Table("v1".into()))),
            ),
            ("application/json;g=meta.k8s.io;v=v1", None),
            ("application/json;stream=other", None),
        ] {
            assert_eq!(pick(accept), want, "{accept}");
        }
    }

    #[test]
    fn a_refused_watch_lists_stream_types_only_if_a_list_would_succeed() {
        for (accept, want) in [("application/yaml", SUPPORTED_WATCH), ("text/html", SUPPORTED)] {
            let mut headers = http::HeaderMap::new();
            headers.insert(http::header::ACCEPT, accept.parse().unwrap());
            let refused = watch(&headers, false).map(|accept| accept.target).unwrap_err().to_value();
            assert!(refused["message"].as_str().unwrap().ends_with(want), "{refused}");
        }
    }
}
