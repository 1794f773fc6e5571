//! `[backup]`: the backups that the node makes on a schedule.

use crate::{NodeConfig, S3_KEY_BYTES_MAX, Secret, Violation, dns};
use manifests::Destination;
use protocol::drives::BACKUP_MOUNT_POINT;
use serde::{Deserialize, Serialize};
use std::num::NonZeroUsize;

const DAY_MS: u64 = 24 * 3_600_000;
const INTERVAL_MS_MAX: u64 = 366 * DAY_MS;
/// The longest target or passphrase in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// The target, with credentials if it is a bucket, and the schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Backup {
    /// `s3://BUCKET[/PREFIX]`, or the absolute path of a directory.
    target: String,
    /// `http[s]://HOST[:PORT]`.
    endpoint: Option<String>,
    region: Option<String>,
    /// The access key for the bucket.
    pub access_key: Option<String>,
    /// Its secret.
    pub secret_key: Option<Secret>,
    /// Encrypts the backups.
    pub passphrase: Option<Secret>,
    /// A duration such as `6h`.
    interval: Option<String>,
    /// `HH:MM`, in UTC.
    time: Option<String>,
    /// The number of backups to keep; `None`: all.
    pub keep: Option<NonZeroUsize>,
}

impl Backup {
    /// `BUCKET[/PREFIX]`; `None` if the target is a directory.
    pub fn bucket(&self) -> Option<&str> {
        Some(self.target.strip_prefix("s3://")?.trim_end_matches('/'))
    }

    /// The absolute path; `None` if the target is a bucket.
    pub fn directory(&self) -> Option<&str> {
        let path = self.target.trim_end_matches('/');
        path.starts_with('/').then_some(path)
    }

    /// The path, if it is the only one that an appliance accepts.
    pub fn appliance_directory(&self) -> Option<&str> {
        self.directory().filter(|path| *path == BACKUP_MOUNT_POINT)
    }

    /// Why an appliance cannot use this target.
    pub fn appliance_problem(&self) -> Option<String> {
        (self.directory() != self.appliance_directory()).then(|| {
            format!(
                "target in [backup]: an appliance needs an s3:// target, or {BACKUP_MOUNT_POINT}"
            )
        })
    }

    /// The URL of the S3 store, without a final slash.
    pub fn endpoint(&self) -> Option<&str> {
        Some(self.endpoint.as_deref()?.trim_end_matches('/'))
    }

    /// The region for which requests are signed.
    pub fn region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    /// The name of the target for the operator. It contains no secret.
    pub fn address(&self) -> String {
        match self.bucket().zip(self.endpoint()) {
            Some((bucket, endpoint)) => format!("s3://{bucket} at {endpoint}"),
            None => self.directory().unwrap_or_default().into(),
        }
    }

    /// The server of the S3 store; `None` for a directory, or if it is not valid.
    pub fn destination(&self) -> Option<Destination> {
        match self.endpoint()?.split_once("://")? {
            ("https", host) => dns::destination(host, 443),
            ("http", host) => dns::destination(host, 80),
            _ => None,
        }
    }

    /// The time of the daily backup in milliseconds after midnight UTC; `None` if backups follow
    /// [`Backup::interval_ms`].
    pub fn time_ms(&self) -> Option<u64> {
        let (hour, minute) = self.time.as_deref()?.split_once(':')?;
        let below = |text: &str, end: u64| {
            let is_plain = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u64>()
                .ok()
                .filter(|number| is_plain && *number < end)
        };
        let minutes = below(hour, 24)? * 60 + below(minute, 60)?;
        (minute.len() == 2).then_some(minutes * 60_000)
    }

    /// The time from one backup to the next. The default is one day.
    pub fn interval_ms(&self) -> u64 {
        self.valid_interval_ms().unwrap_or(DAY_MS)
    }

    fn valid_interval_ms(&self) -> Option<u64> {
        let interval = protocol::units::duration_ms(self.interval.as_deref()?);
        interval.filter(|ms| *ms <= INTERVAL_MS_MAX)
    }

    pub(crate) fn validation_error(&self) -> Option<Violation> {
        let (key, problem) = (self.target_error())
            .or_else(|| self.store_error())
            .or_else(|| self.schedule_error())?;
        let message = format!("{key} in [backup]: {problem}");
        Some(("backup", key, message))
    }

    fn target_error(&self) -> Option<(&'static str, &'static str)> {
        let is_bucket = |path: &str| {
            let name = path.split('/').next().unwrap_or_default();
            let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
            (3..=63).contains(&name.len()) && name.bytes().all(is_plain)
        };
        let has_form = self.bucket().is_some_and(is_bucket) || self.directory().is_some();
        if !has_form || !is_line(&self.target) {
            let form = "expected s3://BUCKET/PREFIX, or the absolute path of a directory";
            return Some(("target", form));
        }
        // `restore` reads the passphrase from the first line of a file, and skips a byte order mark.
        let is_restorable = |text: &str| is_line(text) && !text.starts_with('\u{feff}');
        let passphrase = self.passphrase.as_ref()?.expose();
        (!is_restorable(passphrase))
            .then_some(("passphrase", "expected one line of 1 to 512 bytes"))
    }

    fn store_error(&self) -> Option<(&'static str, &'static str)> {
        let values = [
            ("endpoint", self.endpoint()),
            ("region", self.region.as_deref()),
            ("access_key", self.access_key.as_deref()),
            ("secret_key", self.secret_key.as_ref().map(Secret::expose)),
        ];
        let is_word = |text: &str| {
            (1..=S3_KEY_BYTES_MAX).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_graphic())
        };
        values.into_iter().find_map(|(key, value)| {
            let problem = match (key, value, self.bucket()) {
                (_, None, None) | ("region", None, _) => return None,
                (_, Some(_), None) => "applies only to an s3:// target",
                (_, None, Some(_)) => "an s3:// target needs it",
                ("endpoint", ..) if self.destination().is_some() => return None,
                ("endpoint", ..) => "expected a URL without a path, such as https://s3.example.org",
                (_, Some(value), _) if is_word(value) => return None,
                _ => "expected 1 to 128 visible ASCII characters",
            };
            Some((key, problem))
        })
    }

    fn schedule_error(&self) -> Option<(&'static str, &'static str)> {
        match (&self.interval, &self.time) {
            (Some(_), Some(_)) => Some(("time", "set either `time` or `interval`")),
            (Some(_), None) if self.valid_interval_ms().is_none() => Some((
                "interval",
                "expected a duration such as 30m, 6h or 7d, up to 366d",
            )),
            (None, Some(_)) if self.time_ms().is_none() => {
                Some(("time", "expected a time of day in UTC, such as \"03:00\""))
            }
            _ => None,
        }
    }
}

impl NodeConfig {
    /// Refuses backups that a thief could collect. A stolen machine that its TPM unlocks writes
    /// them to any drive with the right label, and to any server that it does not authenticate.
    pub(crate) fn exposed_backup(&self) -> Option<Violation> {
        let backup = self.backup.as_ref()?;
        let has_tls = backup
            .endpoint()
            .is_some_and(|url| url.starts_with("https://"));
        let message = "passphrase in [backup]: with `tpm` in [disk], backups to a drive or over http need one, because a thief of the machine could collect them";
        (self.disk.tpm == Some(true) && backup.passphrase.is_none() && !has_tls)
            .then(|| ("backup", "passphrase", message.into()))
    }
}

fn is_line(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use crate::NodeConfig;

    const BUCKET: &str = "target = 's3://backups/attic/'\nendpoint = 'https://s3.a.org/'\naccess_key = 'key'\nsecret_key = '7654321'";

    #[test]
    fn sections_are_read() {
        let read = |text: &str| NodeConfig::parse(&format!("[backup]\n{text}")).unwrap();
        let node = read(&format!("{BUCKET}\ntime = '3:30'"));
        assert!(node.uses_host_names());
        let backup = node.backup.unwrap();
        assert_eq!(backup.address(), "s3://backups/attic at https://s3.a.org");
        assert_eq!(backup.destination().unwrap().to_string(), "s3.a.org:443");
        assert_eq!(backup.time_ms(), Some(210 * 60_000));

        let backup = read("target = '/mnt/usb/'\ninterval = '6h'")
            .backup
            .unwrap();
        assert_eq!(backup.address(), "/mnt/usb");
        assert_eq!((backup.time_ms(), backup.interval_ms()), (None, 21_600_000));
    }

    #[test]
    fn errors_name_the_key_and_reveal_no_secret() {
        let disk = |more: &str| format!("target = '/mnt/usb'\n{more}");
        for (text, expected) in [
            (String::new(), ": target in [backup]: expected s3://"),
            ("target = 'usb'".into(), ":2: target"),
            ("target = '/'".into(), ":2: target"),
            ("target = 's3://a:7654321@b'".into(), ":2: target"),
            (
                "target = 's3://backups'".into(),
                ": endpoint in [backup]: an s3://",
            ),
            (BUCKET.replace("s3.a.org", "a:7654321@b"), ":3: endpoint"),
            (BUCKET.replace("s3.a.org", "a.org/backups"), ":3: endpoint"),
            (BUCKET.replace("7654321", "7654321 "), ":5: secret_key"),
            (disk("secret_key = '7654321'"), ":3: secret_key"),
            (disk("passphrase = 7654321"), ":3: expected a string"),
            (disk("passphrase = \"7654321\\n\""), ":3: passphrase"),
            (disk("passphrase = ''"), ":3: passphrase"),
            (disk("interval = '0h'"), ":3: interval"),
            (disk("interval = '400d'"), ":3: interval"),
            (disk("time = '24:00'"), ":3: time"),
            (disk("time = '3:5'"), ":3: time"),
            (disk("time = '03:00'\ninterval = '1d'"), ":3: time"),
            (disk("keep = 0"), ":3: "),
        ] {
            let error = NodeConfig::parse(&format!("[backup]\n{text}")).unwrap_err();
            let error = error.to_string();
            assert!(
                error.starts_with(&format!("node.toml{expected}")),
                "{error}"
            );
            assert!(!error.contains("7654321"), "{error}");
        }
    }

    #[test]
    fn tpm_needs_backups_that_a_thief_cannot_collect() {
        let drive = "target = '/disks/backup'";
        for (backup, is_accepted) in [
            (drive.to_owned(), false),
            (format!("{drive}\npassphrase = 'x'"), true),
            (BUCKET.replace("https", "http"), false),
            (BUCKET.to_owned(), true),
        ] {
            let text = format!("[disk]\nencrypt = true\ntpm = true\n[backup]\n{backup}");
            assert_eq!(NodeConfig::parse(&text).is_ok(), is_accepted, "{backup}");
            assert_eq!(NodeConfig::salvage(&text).backup.is_some(), is_accepted);
            assert!(NodeConfig::parse(&text.replace("tpm = true", "")).is_ok());
        }
    }

    proptest::proptest! {
        #[test]
        fn accepted_times_lie_within_a_day(time in "[0-9+:-]{0,6}") {
            let text = format!("backup = {{ target = '/mnt', time = '{time}' }}");
            if let Ok(node) = NodeConfig::parse(&text) {
                assert!(node.backup.unwrap().time_ms().unwrap() < super::DAY_MS);
            }
        }
    }
}
