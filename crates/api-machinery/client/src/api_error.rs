//! Classifies failed requests by the HTTP status code of the API server's response.
//!
//! kube's `Status::is_conflict` goes by the reason instead, and so excludes `AlreadyExists`.

/// Whether the API server responded with this code.
pub fn has_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

/// Whether a write lost a race: the object has changed, or exists already.
pub fn is_conflict(error: &kube::Error) -> bool {
    has_code(error, 409)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_responses_with_code_409_are_conflicts() {
        let response = |code: u16, reason: &str| {
            let status = serde_json::json!({"code": code, "reason": reason}).to_string();
            kube::Error::Api(serde_json::from_str(&status).unwrap())
        };
        assert!(is_conflict(&response(409, "Conflict")) && is_conflict(&response(409, "AlreadyExists")));
        assert!(!is_conflict(&response(404, "NotFound")));
        assert!(!is_conflict(&kube::Error::Service("409".into())));
    }
}
