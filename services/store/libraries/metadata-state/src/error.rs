//! The error type for failed commands and reads.

/// The rows cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The row is malformed or inconsistent: the disk is damaged, or another version of the program
    /// wrote it. Contains the kind of row.
    #[error("damaged row: {0}")]
    Damaged(&'static str),
    /// The row store failed.
    #[error("{0}")]
    Rows(Box<dyn std::error::Error + Send + Sync>),
}
