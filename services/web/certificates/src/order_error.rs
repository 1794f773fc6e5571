//! Why an order of a certificate has failed.

use instant_acme::{Error, Problem};

/// A failed order.
pub(crate) struct OrderError {
    /// A message for the operator.
    pub(crate) why: String,
    /// The CA has only rejected a nonce, so the same order can succeed at once.
    pub(crate) is_bad_nonce: bool,
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        Self {
            is_bad_nonce: matches!(&error, Error::Api(problem) if is_bad_nonce(problem)),
            why: describe(error),
        }
    }
}

impl From<String> for OrderError {
    fn from(why: String) -> Self {
        let is_bad_nonce = false;
        Self { why, is_bad_nonce }
    }
}

impl From<&str> for OrderError {
    fn from(why: &str) -> Self {
        why.to_owned().into()
    }
}

pub(crate) fn is_bad_nonce(problem: &Problem) -> bool {
    problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:badNonce")
}

/// Describes an error from the ACME library. The text is stored, and every release's `status`
/// command matches phrases in it to choose its advice, such as "cannot be asked".
pub(crate) fn describe(error: Error) -> String {
    match error {
        Error::Api(problem) => {
            let kind = problem.r#type.as_deref().unwrap_or_default();
            let kind = kind.rsplit(':').next().unwrap_or_default();
            let detail = problem.detail.as_deref().unwrap_or(kind);
            let more = problem.subproblems.iter().flat_map(|one| &one.detail);
            let more: String = more.map(|detail| format!("; {detail}")).collect();
            format!("the CA rejected the request ({kind}): {detail}{more}")
        }
        Error::Other(why) => format!("the CA cannot be asked: {why}"),
        other => format!("ACME: {other}"),
    }
}
