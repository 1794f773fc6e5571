//! SMART and the standby timer of an ATA disk, through ATA PASS-THROUGH (16) of SAT, which SATA
//! controllers and most USB bridges accept. The commands are those of ACS-3.

use super::region::{field, number};
use super::{Access, Skipped};
use protocol::drives::Health;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

const CHECK_POWER_MODE: u8 = 0xe5;
const IDLE: u8 = 0xe3;
const SMART: u8 = 0xb0;
const SMART_READ_DATA: u8 = 0xd0;
const SMART_READ_LOG: u8 = 0xd5;
const SMART_ENABLE: u8 = 0xd8;
const SMART_RETURN_STATUS: u8 = 0xda;
/// LBA mid and high of every SMART command, and of the status of a healthy disk.
const SMART_KEY: [u8; 2] = [0x4f, 0xc2];
const THRESHOLD_EXCEEDED: [u8; 2] = [0xf4, 0x2c];
const DEVICE_STATISTICS: u8 = 0x04;
/// The page of that log about solid state devices.
const SSD_PAGE: usize = 7;
const SECTOR_BYTES: usize = 512;

/// A disk that runs SCSI commands, as [`crate::sys::drive_commands::scsi`] does.
pub(super) struct Ata<F>(pub(super) F);

/// The responses to the SMART commands, not yet parsed.
#[derive(Serialize, Deserialize)]
pub(super) struct SmartLogs {
    data: Vec<u8>,
    status: Option<[u8; 2]>,
    statistics: Vec<u8>,
    is_rotational: bool,
}

/// The registers after a command.
#[derive(Debug, PartialEq, Eq)]
struct Registers {
    status: u8,
    count: u8,
    lba_mid_high: [u8; 2],
}

impl<F: FnMut(&[u8; 16], &mut [u8]) -> Result<Vec<u8>, Errno>> Ata<F> {
    /// Sends nothing but CHECK POWER MODE to a disk that may be asleep.
    pub(super) fn read(
        &mut self,
        is_rotational: bool,
        access: Access,
    ) -> Result<Result<SmartLogs, Skipped>, Errno> {
        let power = self.run(CHECK_POWER_MODE, [0; 3], &mut []);
        match power.ok().flatten().map(|registers| registers.count) {
            Some(0x00 | 0x01 | 0x40) => return Ok(Err(Skipped::Asleep)),
            // Some USB bridges return no registers, and others refuse every ATA command.
            None if is_rotational && !access.was_active => {
                return Ok(Err(Skipped::PowerModeUnknown));
            }
            _ => {}
        }
        if let Some(seconds) = access.standby_s {
            // Not every disk has the timer.
            let _ = self.run(IDLE, [0, standby_count(seconds), 0], &mut []);
        }
        let mut data = [0; SECTOR_BYTES];
        let mut result = self.run(SMART, [SMART_READ_DATA, 1, 0], &mut data);
        if result.is_err() && access.may_enable {
            self.run(SMART, [SMART_ENABLE, 0, 0], &mut [])?;
            result = self.run(SMART, [SMART_READ_DATA, 1, 0], &mut data);
        }
        result?;
        // A USB bridge that has ignored the command gets no further ones.
        if data == [0; SECTOR_BYTES] {
            return Err(Errno::BADMSG);
        }
        let status = self.run(SMART, [SMART_RETURN_STATUS, 0, 0], &mut []);
        let mut statistics = vec![0; (SSD_PAGE + 1) * SECTOR_BYTES];
        let inputs = [SMART_READ_LOG, SSD_PAGE as u8 + 1, DEVICE_STATISTICS];
        if is_rotational || self.run(SMART, inputs, &mut statistics).is_err() {
            statistics.clear();
        }
        Ok(Ok(SmartLogs {
            data: data.into(),
            status: status.ok().flatten().map(|one| one.lba_mid_high),
            statistics,
            is_rotational,
        }))
    }

    /// Runs a command that fills `data`, or else asks for the registers.
    fn run(
        &mut self,
        command: u8,
        [feature, count, lba_low]: [u8; 3],
        data: &mut [u8],
    ) -> Result<Option<Registers>, Errno> {
        const NON_DATA_WITH_REGISTERS: [u8; 2] = [3 << 1, 0x20];
        const PIO_IN_SECTORS: [u8; 2] = [4 << 1, 0x0e];
        const FAILED: u8 = 0x21;
        let [protocol, flags] = match data {
            [] => NON_DATA_WITH_REGISTERS,
            _ => PIO_IN_SECTORS,
        };
        let [mid, high] = if command == SMART { SMART_KEY } else { [0; 2] };
        let block = [
            0x85, protocol, flags, 0, feature, 0, count, 0, lba_low, 0, mid, 0, high, 0, command, 0,
        ];
        let sense = (self.0)(&block, data)?;
        let (key, registers) = parse_sense(&sense);
        // The keys 0 and 1 are NO SENSE and RECOVERED ERROR.
        match key > 1
            || registers
                .as_ref()
                .is_some_and(|one| one.status & FAILED != 0)
        {
            true => Err(Errno::OPNOTSUPP),
            false => Ok(registers),
        }
    }
}

impl SmartLogs {
    /// `None` if the data is damaged.
    pub(super) fn health(&self) -> Option<Health> {
        let mut health = attributes(self.data.first_chunk()?)?;
        if self.status == Some(THRESHOLD_EXCEEDED) {
            health.failure = Some("its SMART self-assessment predicts a failure".into());
        }
        health.wear_percent = wear_percent(&self.statistics);
        // The upper limits in the data sheets of most disks.
        let limit_c = if self.is_rotational { 60 } else { 70 };
        health.is_too_hot = health.temperature_c.is_some_and(|now| now >= limit_c);
        Some(health)
    }
}

/// The sense key, and the registers if they are present and valid.
fn parse_sense(sense: &[u8]) -> (u8, Option<Registers>) {
    const READY: u8 = 0x40;
    const ATA_STATUS_RETURN: u8 = 9;
    let byte = |at| number(sense, at, 1) as u8;
    let registers = |status, count, mid, high| Registers {
        status: byte(status),
        count: byte(count),
        lba_mid_high: [byte(mid), byte(high)],
    };
    let (key, found) = match byte(0) & 0x7f {
        0x72 | 0x73 => {
            let next = |at: &usize| Some(at + 2 + usize::from(byte(at + 1)));
            let descriptors = std::iter::successors(Some(8), next);
            let mut descriptors = descriptors.take_while(|at| at + 14 <= sense.len());
            let at = descriptors.find(|at| byte(*at) == ATA_STATUS_RETURN);
            (
                byte(1),
                at.map(|at| registers(at + 13, at + 5, at + 9, at + 11)),
            )
        }
        0x70 | 0x71 => {
            let has_registers = field(sense, 12, 2) == [0x00, 0x1d];
            (byte(2), has_registers.then(|| registers(4, 6, 10, 11)))
        }
        _ => (0, None),
    };
    (key & 0x0f, found.filter(|one| one.status & READY != 0))
}

/// The attributes that mean the same for all makers. `None` if the data is damaged.
fn attributes(data: &[u8; SECTOR_BYTES]) -> Option<Health> {
    let checksum = data.iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte));
    if checksum != 0 {
        return None;
    }
    // Makers keep other values in the upper bytes of the six.
    let raw = |id: u8, bytes: usize| {
        let (entries, _) = field(data, 2, 30 * 12).as_chunks::<12>();
        let entry = entries.iter().find(|[first, ..]| *first == id)?;
        Some(number(entry, 5, bytes))
    };
    let temperature_c = raw(194, 1).or(raw(190, 1));
    Some(Health {
        temperature_c: temperature_c.filter(|value| (1..128).contains(value)),
        reallocated_sectors: raw(5, 2),
        pending_sectors: raw(197, 2),
        media_errors: raw(187, 2).or(raw(198, 2)),
        power_on_hours: raw(9, 3),
        ..Health::default()
    })
}

/// The Percentage Used Endurance Indicator. The attributes about wear differ between makers.
fn wear_percent(log: &[u8]) -> Option<u64> {
    const SUPPORTED_AND_VALID: u64 = 0xc0;
    let page = field(log, SSD_PAGE * SECTOR_BYTES, 16);
    let is_valid = number(page, 15, 1) & SUPPORTED_AND_VALID == SUPPORTED_AND_VALID;
    (number(page, 2, 1) == SSD_PAGE as u64 && is_valid).then(|| number(page, 8, 1))
}

/// The standby timer has steps of 5 seconds up to 20 minutes, then of 30 minutes up to 5.5 hours.
/// This rounds up; 0 turns the timer off.
fn standby_count(seconds: u64) -> u8 {
    match seconds {
        0..=1_200 => seconds.div_ceil(5) as u8,
        _ => 240 + seconds.div_ceil(1_800).min(11) as u8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const APPLIANCE: Access = Access {
        was_active: false,
        may_enable: true,
        standby_s: Some(1_800),
    };

    fn descriptor_sense(count: u8, [mid, high]: [u8; 2]) -> Vec<u8> {
        let header = [0x72, 1, 0, 0x1d, 0, 0, 0, 14];
        let descriptor = [9, 12, 0, 0, 0, count, 0, 0, 0, mid, 0, high, 0, 0x50];
        [&header[..], &descriptor].concat()
    }

    fn smart_data(entries: &[(u8, u64)]) -> [u8; SECTOR_BYTES] {
        let mut data = [0; SECTOR_BYTES];
        for (entry, (id, raw)) in data[2..].as_chunks_mut::<12>().0.iter_mut().zip(entries) {
            entry[0] = *id;
            entry[5..11].copy_from_slice(&raw.to_le_bytes()[..6]);
        }
        data[511] = data.iter().fold(0u8, |sum, byte| sum.wrapping_sub(*byte));
        data
    }

    /// Reads a failing hard disk that answers CHECK POWER MODE with `power`. Also returns the ATA
    /// commands that it received, with their counts.
    fn read(power: Vec<u8>, access: Access) -> (Result<Health, Skipped>, Vec<(u8, u8)>) {
        let mut received = Vec::new();
        let mut disk = Ata(|block: &[u8; 16], data: &mut [u8]| {
            received.push((block[14], block[6]));
            Ok(match (block[14], block[4]) {
                (CHECK_POWER_MODE, _) => power.clone(),
                (SMART, SMART_READ_DATA) => {
                    let entries = [(5, 0x7_0000_0008), (194, 0x2d_0012_003d), (197, 3)];
                    data.copy_from_slice(&smart_data(&entries));
                    Vec::new()
                }
                _ => descriptor_sense(0, THRESHOLD_EXCEEDED),
            })
        });
        let logs = disk.read(true, access).unwrap();
        (logs.map(|logs| logs.health().unwrap()), received)
    }

    #[test]
    fn a_disk_that_may_be_asleep_gets_no_other_command() {
        let fixed = vec![0xf0, 0, 1, 0, 0x50, 0, 0, 10, 0, 0, 0, 0, 0, 0x1d];
        let illegal_request = vec![0x70, 0, 5, 0, 0, 0, 0, 10, 0, 0, 0, 0, 0x20, 0];
        for (power, why) in [
            (descriptor_sense(0, [0; 2]), Skipped::Asleep),
            (fixed, Skipped::Asleep),
            (Vec::new(), Skipped::PowerModeUnknown),
            (illegal_request, Skipped::PowerModeUnknown),
        ] {
            let expected = (Err(why), vec![(CHECK_POWER_MODE, 0)]);
            assert_eq!(read(power, APPLIANCE), expected);
        }
    }

    #[test]
    fn a_spinning_disk_gets_its_timer_and_reports_health() {
        let expected = Ok(Health {
            failure: Some("its SMART self-assessment predicts a failure".into()),
            is_too_hot: true,
            temperature_c: Some(61),
            reallocated_sectors: Some(8),
            pending_sectors: Some(3),
            ..Health::default()
        });
        let (reading, received) = read(descriptor_sense(0xff, [0; 2]), APPLIANCE);
        assert_eq!((&reading, received[1]), (&expected, (IDLE, 241)));
        let busy_on_a_host = Access {
            was_active: true,
            may_enable: false,
            standby_s: None,
        };
        let (reading, received) = read(Vec::new(), busy_on_a_host);
        assert_eq!((&reading, received[1]), (&expected, (SMART, 1)));
    }

    #[test]
    fn damaged_or_invalid_values_are_not_reported() {
        let mut data = smart_data(&[(197, 1)]);
        data[7] ^= 2;
        assert_eq!(attributes(&data), None);
        let mut log = [0; 4_096];
        (log[3_586], log[3_592], log[3_599]) = (7, 93, 0x80);
        assert_eq!(wear_percent(&log), None);
        log[3_599] = 0xc0;
        assert_eq!(wear_percent(&log), Some(93));
    }

    #[test]
    fn the_standby_timer_is_rounded_up() {
        let counts = [0, 60, 1_200, 1_201, 3_600, 19_800, u64::MAX].map(standby_count);
        assert_eq!(counts, [0, 12, 240, 241, 242, 251, 251]);
    }

    proptest! {
        #[test]
        fn arbitrary_answers_cause_no_panic(
            format in prop::sample::select(vec![0x70u8, 0x72]),
            sense in prop::collection::vec(prop_oneof![0..16u8, any::<u8>()], 0..64),
            entries in prop::collection::vec(any::<(u8, u64)>(), 0..30),
            is_rotational: bool,
        ) {
            let mut disk = Ata(|_: &[u8; 16], data: &mut [u8]| {
                for sector in data.as_chunks_mut::<SECTOR_BYTES>().0 {
                    sector.copy_from_slice(&smart_data(&entries));
                }
                Ok([&[format], &sense[..]].concat())
            });
            if let Ok(Ok(logs)) = disk.read(is_rotational, APPLIANCE) {
                prop_assert!(logs.health().unwrap().temperature_c < Some(128));
            }
        }
    }
}
