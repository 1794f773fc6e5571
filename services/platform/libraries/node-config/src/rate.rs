//! The rate of a network connection, in the units that Internet providers use.

use crate::encoding::written_as;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// The lowest rate in bits per second. Below it, transfers would time out.
const BITS_PER_SECOND_MIN: u64 = 100_000;

/// A rate in bytes per second, written in bits per second: `500kbit`, `2Mbit` or `1Gbit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Rate(pub NonZeroU64);
written_as!(String, Rate);

impl TryFrom<String> for Rate {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let lowercase = text.to_ascii_lowercase();
        let number = lowercase.trim_suffix("/s");
        let number = number.strip_suffix("bit");
        let number = number.filter(|number| number.ends_with(['k', 'm', 'g']));
        // The prefixes are powers of 1000, as in `kB`.
        let bits = number.and_then(|number| protocol::units::size(&format!("{number}b")).ok());
        let bits = bits.filter(|bits| *bits >= BITS_PER_SECOND_MIN);
        let bytes = bits.and_then(|bits| NonZeroU64::new(bits / 8));
        bytes.map(Self).ok_or_else(|| {
            format!("{text:?} is not a rate of at least 100kbit; examples: 500kbit, 2.5Mbit")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_written_in_bits_per_second() {
        let check = |text: &str, expected: Option<u64>| {
            let rate = Rate::try_from(text.to_owned()).ok();
            assert_eq!(rate.map(|rate| rate.0.get()), expected, "{text}");
        };
        check("100kbit", Some(12_500));
        check("2.5Mbit/s", Some(312_500));
        check("1Gbit", Some(125_000_000));
        for invalid in ["", "0Mbit", "99kbit", "2MB", "2Mibit", "2000000", "-1Mbit"] {
            check(invalid, None);
        }
    }
}
