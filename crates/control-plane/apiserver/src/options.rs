//! Query parameters: the options of list, watch and write requests.
//!
//! Unlike upstream, a parameter with a semicolon or an invalid escape is read literally and not dropped, since a
//! dropped selector would select everything.

use std::num::{IntErrorKind, ParseIntError};

use isopod_api::codec::FieldValidation;
use isopod_api::field::{Error, ErrorList, Path};
use isopod_api::selector::{FieldSelector, LabelSelector};
use isopod_api::status::Status;
use isopod_component_server::query::query_pairs;

use crate::request_info::parse_bool;

/// The decoded query string.
#[derive(Debug, Clone, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses a query string.
    pub fn parse(query: Option<&str>) -> Query {
        Query(query_pairs(query.unwrap_or_default()).collect())
    }

    /// First value of a parameter, empty when absent.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(k, _)| k == name).map_or("", |(_, v)| v.as_str())
    }

    /// Whether the parameter is there at all.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(k, _)| k == name)
    }

    /// All values of a parameter.
    pub fn all<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q str> + 'q {
        self.0.iter().filter(move |(k, _)| k == name).map(|(_, v)| v.as_str())
    }

    /// A boolean parameter, false when absent.
    pub fn flag(&self, name: &str) -> bool {
        self.has(name) && parse_bool(self.get(name))
    }

    /// A whole number, `None` when absent or empty.
    pub fn number(&self, name: &str) -> Result<Option<i64>, Status> {
        match self.get(name) {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|error: ParseIntError| {
                let overflows = matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow);
                let why = if overflows { "value out of range" } else { "invalid syntax" };
                Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: {why}"))
            }),
        }
    }
}

/// How exactly a list must meet the revision it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionMatch {
    /// Not specified.
    Unset,
    /// At that revision or later.
    NotOlderThan,
    /// At exactly that revision.
    Exact,
}

/// Options of list, watch and deletecollection.
#[derive(Debug, Clone)]
pub struct ListOptions {
    /// Label selector.
    pub labels: LabelSelector,
    /// Field selector.
    pub fields: FieldSelector,
    /// Most items per page, zero for all.
    pub limit: usize,
    /// Token of the next page.
    pub continue_token: String,
    /// `resourceVersion`; `None` when absent.
    pub resource_version: Option<i64>,
    /// `resourceVersionMatch`.
    pub version_match: VersionMatch,
    /// Seconds after which a watch ends.
    pub timeout_seconds: Option<u64>,
    /// Whether bookmarks may be sent.
    pub bookmarks: bool,
    /// `sendInitialEvents`.
    pub send_initial_events: Option<bool>,
}

impl ListOptions {
    /// Reads and checks the options; `watch` says for which verb.
    pub fn parse(query: &Query, watch: bool) -> Result<ListOptions, Status> {
        let labels = LabelSelector::parse(query.get("labelSelector"))
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let fields = FieldSelector::parse(query.get("fieldSelector"))
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let errors = list_option_errors(query, watch);
        if !errors.is_empty() {
            return Err(Status::invalid("meta.k8s.io", "ListOptions", "", &errors));
        }
        let version_match = match query.get("resourceVersionMatch") {
            "NotOlderThan" => VersionMatch::NotOlderThan,
            "Exact" => VersionMatch::Exact,
            _ => VersionMatch::Unset,
        };
        let resource_version = match query.get("resourceVersion") {
            "" => None,
            // A list first checks its token, and then refuses every version but 0, even a malformed one.
            text if !watch && !query.get("continue").is_empty() => Some(text.parse().unwrap_or(i64::MAX)),
            text => Some(parse_resource_version(text)?),
        };
        Ok(ListOptions {
            labels,
            fields,
            limit: usize::try_from(query.number("limit")?.unwrap_or(0)).unwrap_or(0),
            continue_token: query.get("continue").to_owned(),
            resource_version,
            version_match,
            timeout_seconds: query
                .number("timeoutSeconds")?
                // More would overflow the clock.
                .and_then(|s| u64::try_from(s.min(i32::MAX.into())).ok())
                .filter(|s| *s > 0),
            bookmarks: query.flag("allowWatchBookmarks"),
            send_initial_events: query.has("sendInitialEvents").then(|| query.flag("sendInitialEvents")),
        })
    }
}

/// The errors in the combination of list or watch options, in upstream's order.
fn list_option_errors(query: &Query, watch: bool) -> ErrorList {
    let (rule, revision) = (query.get("resourceVersionMatch"), query.get("resourceVersion"));
    let initial = query.has("sendInitialEvents");
    let at = || Path::new("resourceVersionMatch");
    let forbidden = |when: &str| Error::forbidden(&at(), format!("resourceVersionMatch {when}"));
    let continued =
        || (!query.get("continue").is_empty()).then(|| forbidden("is forbidden when continue is provided"));
    let mut errors = ErrorList::new();
    if watch && initial && rule != "NotOlderThan" {
        errors.push(Error::forbidden(
            &at(),
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ));
    }
    if watch && !rule.is_empty() {
        if !initial {
            errors.push(forbidden("is forbidden for watch unless sendInitialEvents is provided"));
        }
        if rule != "NotOlderThan" {
            errors.push(Error::not_supported(&at(), rule, &["NotOlderThan"]));
        }
        errors.extend(continued());
    } else if !rule.is_empty() {
        if revision.is_empty() {
            errors.push(forbidden("is forbidden unless resourceVersion is provided"));
        }
        errors.extend(continued());
        if !matches!(rule, "Exact" | "NotOlderThan") {
            errors.push(Error::not_supported(&at(), rule, &["Exact", "NotOlderThan", ""]));
        }
        if rule == "Exact" && revision.parse::<i64>() == Ok(0) {
            errors.push(forbidden("\"exact\" is forbidden for resourceVersion \"0\""));
        }
    }
    if !watch && initial {
        errors.push(Error::forbidden(
            &Path::new("sendInitialEvents"),
            "sendInitialEvents is forbidden for list",
        ));
    }
    errors
}

/// Parses a resourceVersion.
pub fn parse_resource_version(text: &str) -> Result<i64, Status> {
    text.parse::<i64>().ok().filter(|v| *v >= 0).ok_or_else(|| {
        Status::bad_request(format!(
            "invalid resource version: resourceVersion: Invalid value: {text:?}: \
             strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}

/// Options of create, update and patch.
#[derive(Debug, Clone)]
pub struct WriteOptions {
    /// Whether this is a dry run.
    pub dry_run: bool,
    /// Treatment of unknown fields.
    pub field_validation: FieldValidation,
    /// Name under which the change is recorded; empty for the default.
    pub field_manager: String,
    /// `force` of an apply patch.
    pub force: bool,
}

/// Longest field manager name, in characters.
const FIELD_MANAGER_MAX: usize = 128;

impl WriteOptions {
    /// The default options.
    pub fn none() -> WriteOptions {
        WriteOptions {
            dry_run: false,
            field_validation: FieldValidation::Ignore,
            field_manager: String::new(),
            force: false,
        }
    }

    /// Reads and checks the options. `kind` names the options object in errors (`CreateOptions`, …).
    pub fn parse(query: &Query, kind: &str, apply: bool) -> Result<WriteOptions, Status> {
        let mut errors = ErrorList::new();
        if query.all("dryRun").any(|value| value != "All") {
            let values: Vec<&str> = query.all("dryRun").collect();
            errors.push(Error::not_supported(&Path::new("dryRun"), isopod_api::json!(values), &["All"]));
        }
        let text = query.get("fieldValidation");
        let field_validation = FieldValidation::parse(text).unwrap_or_else(|| {
            let at = Path::new("fieldValidation");
            errors.push(Error::not_supported(&at, text, &["", "Ignore", "Strict", "Warn"]));
            FieldValidation::Warn
        });
        let manager = query.get("fieldManager");
        let at = Path::new("fieldManager");
        if manager.len() > FIELD_MANAGER_MAX {
            errors.push(Error::too_long(&at, FIELD_MANAGER_MAX));
        }
        if let Some((position, c)) = manager.char_indices().find(|(_, c)| c.is_control()) {
            let why = format!("invalid character U+{:04X} (at position {position})", u32::from(c));
            errors.push(Error::invalid(&at, manager, why));
        }
        if apply && manager.is_empty() {
            errors.push(Error::required(&at, "is required for apply patch"));
        }
        if !apply && kind == "PatchOptions" && query.has("force") {
            errors.push(Error::forbidden(&Path::new("force"), "may not be specified for non-apply patch"));
        }
        if !errors.is_empty() {
            return Err(Status::invalid("meta.k8s.io", kind, "", &errors));
        }
        Ok(WriteOptions {
            dry_run: query.all("dryRun").any(|v| v == "All"),
            field_validation,
            field_manager: manager.to_owned(),
            force: query.flag("force"),
        })
    }
}
