//! Query parameters of requests to the kubelet.

use http::Request;
use isopod_component_server::query::query_pairs;

/// Query parameters.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        Self(query_pairs(request.uri().query().unwrap_or_default()).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str())
    }

    pub(crate) fn all(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(k, _)| k == name).map(|(_, v)| v.clone()).collect()
    }

    /// Any of the names is set and not to a false value.
    pub(crate) fn flag(&self, names: &[&str]) -> bool {
        names.iter().any(|n| self.get(n).is_some_and(|v| !matches!(v, "" | "0" | "false")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_strings_parse_repeated_values_flags_and_escapes() {
        let r = Request::get("/x?command=sh&command=-c&command=a%20b%26+c&tty=1&stdin=0&bad=%zz")
            .body(())
            .unwrap();
        let q = Query::of(&r);
        assert_eq!(q.all("command"), ["sh", "-c", "a b& c"]);
        assert!(q.flag(&["tty"]) && !q.flag(&["stdin"]) && !q.flag(&["none"]));
        assert_eq!(q.get("bad"), Some("%zz"));
    }
}
