//! Content negotiation: which compressed variant of a file a client prefers (RFC 9110, 12.5.3).

use serde::{Deserialize, Serialize};

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// gzip.
    Gzip,
    /// Brotli. It is last, so that it wins a tie.
    Brotli,
}

impl Encoding {
    /// All encodings.
    pub const ALL: [Self; 2] = [Self::Gzip, Self::Brotli];

    /// The value of `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Brotli => "br",
        }
    }

    /// The file name extension, with its dot.
    pub fn extension(self) -> &'static str {
        match self {
            Self::Gzip => ".gz",
            Self::Brotli => ".br",
        }
    }

    /// The best of the `available` encodings for an `Accept-Encoding` header; `None` for the
    /// uncompressed file.
    pub fn choose(accepted: &str, available: impl Iterator<Item = Self>) -> Option<Self> {
        let weight = |name| quality(accepted, name).or_else(|| quality(accepted, "*"));
        let weighted = available.filter_map(|one| Some((weight(one.name())?, one)));
        let (best, encoding) = weighted.max()?;
        (best > 0 && best >= weight("identity").unwrap_or(0)).then_some(encoding)
    }
}

/// The q-value of `name` in thousandths, if the header lists it.
fn quality(accepted: &str, name: &str) -> Option<u16> {
    accepted.split(',').find_map(|item| {
        let (coding, parameter) = item.split_once(';').unwrap_or((item, ""));
        coding.trim().eq_ignore_ascii_case(name).then(|| {
            let value = parameter.split_once('=').map(|(_, value)| value.trim());
            let value = value.map_or(1.0, |value| value.parse::<f32>().unwrap_or(0.0));
            (value.clamp(0.0, 1.0) * 1000.0).round() as u16
        })
    })
}
