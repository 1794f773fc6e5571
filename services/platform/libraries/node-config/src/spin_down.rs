//! `spin_down` in `[disk]`: how long an extra hard disk of an appliance spins without work.

use crate::encoding::written_as;
use serde::{Deserialize, Serialize};

/// The limit of the ATA standby timer.
const SECONDS_MAX: u64 = 330 * 60;

/// The idle time after which a disk spins down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct SpinDown {
    /// 0: never.
    pub seconds: u64,
}
written_as!(String, SpinDown);

impl Default for SpinDown {
    /// One hour, which limits the start-stop cycles to 24 a day.
    fn default() -> Self {
        Self { seconds: 3_600 }
    }
}

impl TryFrom<String> for SpinDown {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let seconds = protocol::units::duration_ms(&text).map(|ms| ms / 1_000);
        let seconds = seconds.filter(|seconds| *seconds <= SECONDS_MAX);
        match seconds.or((text == "never").then_some(0)) {
            Some(seconds) => Ok(Self { seconds }),
            None => Err("expected a time from \"1m\" to \"330m\", such as \"2h\", or \"never\""),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::NodeConfig;

    #[test]
    fn times_within_the_range_of_the_timer_are_accepted() {
        let seconds = |value: &str| {
            let node = NodeConfig::parse(&format!("[disk]\nspin_down = {value:?}")).ok()?;
            Some(node.disk.spin_down?.seconds)
        };
        let found = ["20m", "5h", "never", "6h", "0m", "soon"].map(seconds);
        assert_eq!(
            found,
            [Some(1_200), Some(18_000), Some(0), None, None, None]
        );
    }
}
