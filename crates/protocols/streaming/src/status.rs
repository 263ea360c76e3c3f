//! The final message on a session's error stream: a `Status` since protocol version 4.

use serde_json::{Value, json};

use crate::Error;

/// The outcome of a command, as clients decode it.
pub(crate) fn of_exit(outcome: &Result<i32, Error>) -> Value {
    match outcome {
        Ok(0) => json!({"metadata": {}, "status": "Success"}),
        Ok(code) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        Err(e) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("Internal error occurred: {e}"),
            "reason": "InternalError",
            "details": {"causes": [{"message": e.to_string()}]},
            "code": 500,
        }),
    }
}

/// The outcome for protocol versions before 4: nothing on success, otherwise a message.
pub(crate) fn text_of_exit(outcome: &Result<i32, Error>) -> String {
    match outcome {
        Ok(0) => String::new(),
        Ok(code) => format!("command terminated with non-zero exit code: {code}"),
        Err(e) => format!("Internal error occurred: {e}"),
    }
}
