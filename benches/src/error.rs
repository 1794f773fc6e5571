//! The errors of a measurement.

/// Every error ends the run: measurements of a failing server are meaningless.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A system call failed: the action, and the error.
    #[error("{0}: {1}")]
    Io(String, std::io::Error),
    /// The node, or a program that the measurement needs, did not behave as expected.
    #[error("{0}")]
    Node(String),
    #[error("unexpected response: {0}")]
    Response(String),
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl Error {
    /// Returns a `map_err` closure that adds `action` to an I/O error.
    pub(crate) fn io(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
        let action = action.into();
        move |error| Error::Io(action, error)
    }
}
