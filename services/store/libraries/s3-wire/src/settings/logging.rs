//! Server access logging: the document of PutBucketLogging.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketLogging.html>

use crate::dates::{DAY_S, LogDate};
use crate::error::S3Error;
use crate::xml::Document;
use crate::xml::pull_parser::{PullParser, malformed, once};

/// The destination of a bucket's access log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketLogging {
    /// The bucket that receives the log objects.
    pub target_bucket: String,
    /// The key prefix of the log objects.
    pub target_prefix: String,
    /// The format of the rest of the key. `None` means [`LogKeyFormat::Simple`].
    pub key_format: Option<LogKeyFormat>,
}

/// The format of log object keys after the prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogKeyFormat {
    /// Date, time and an id.
    Simple,
    /// Partitioned by owner, region, bucket and the day of the requests.
    ByEventTime,
    /// Partitioned by owner, region, bucket and the day the log object was written.
    ByDeliveryTime,
}

impl BucketLogging {
    /// Parses a body. `None` turns logging off.
    ///
    /// # Errors
    /// `MalformedXML`; `NotImplemented` for grants on the log's objects.
    pub fn parse(body: &[u8]) -> Result<Option<Self>, S3Error> {
        let mut parser = PullParser::begin(body, "BucketLoggingStatus")?;
        let mut enabled = None;
        parser.children(|parser, name| match name {
            "LoggingEnabled" => once(&mut enabled, logging_enabled(parser)?),
            _ => Err(malformed()),
        })?;
        parser.finish()?;
        Ok(enabled)
    }

    /// Writes the document of GetBucketLogging.
    pub fn to_xml(logging: Option<&Self>) -> String {
        let mut document = Document::new("BucketLoggingStatus");
        if let Some(logging) = logging {
            document.open("LoggingEnabled");
            document.text("TargetBucket", &logging.target_bucket);
            document.text("TargetPrefix", &logging.target_prefix);
            if let Some(format) = logging.key_format {
                document.open("TargetObjectKeyFormat");
                let source = match format {
                    LogKeyFormat::Simple => None,
                    LogKeyFormat::ByEventTime => Some("EventTime"),
                    LogKeyFormat::ByDeliveryTime => Some("DeliveryTime"),
                };
                match source {
                    None => document.open("SimplePrefix"),
                    Some(source) => {
                        document.open("PartitionedPrefix");
                        document.text("PartitionDateSource", source);
                    }
                }
                document.close();
                document.close();
            }
            document.close();
        }
        document.finish()
    }

    /// The key for a log object that is written at `now_s` and holds `source`'s requests from the
    /// same day as `event_s`. `id` makes the key unique.
    pub fn key(&self, source: LogSource<'_>, event_s: u64, now_s: u64, id: &str) -> String {
        let LogSource {
            owner,
            region,
            bucket,
        } = source;
        let prefix = &self.target_prefix;
        let folders = |date: LogDate| {
            let day = date.day("/");
            format!(
                "{prefix}{owner}/{region}/{bucket}/{day}/{}-{id}",
                date.in_key()
            )
        };
        match self.key_format {
            None | Some(LogKeyFormat::Simple) => {
                format!("{prefix}{}-{id}", LogDate::of(now_s).in_key())
            }
            // S3 writes the start of the day.
            Some(LogKeyFormat::ByEventTime) => folders(LogDate::of(event_s / DAY_S * DAY_S)),
            Some(LogKeyFormat::ByDeliveryTime) => folders(LogDate::of(now_s)),
        }
    }
}

/// The bucket whose requests are logged.
#[derive(Clone, Copy, Debug)]
pub struct LogSource<'a> {
    /// The owner's ID.
    pub owner: &'a str,
    /// The region.
    pub region: &'a str,
    /// The name of the bucket.
    pub bucket: &'a str,
}

fn logging_enabled(parser: &mut PullParser<'_>) -> Result<BucketLogging, S3Error> {
    let (mut bucket, mut prefix, mut format) = (None, None, None);
    parser.children(|parser, name| match name {
        "TargetBucket" => once(&mut bucket, parser.text()?),
        "TargetPrefix" => once(&mut prefix, parser.text()?),
        "TargetObjectKeyFormat" => once(&mut format, key_format(parser)?),
        "TargetGrants" => {
            parser.children(|_, _| Err(S3Error::not_implemented("Element", "TargetGrants")))
        }
        _ => Err(malformed()),
    })?;
    Ok(BucketLogging {
        target_bucket: bucket.ok_or_else(malformed)?,
        target_prefix: prefix.ok_or_else(malformed)?,
        key_format: format,
    })
}

fn key_format(parser: &mut PullParser<'_>) -> Result<LogKeyFormat, S3Error> {
    let mut format = None;
    parser.children(|parser, name| match name {
        "SimplePrefix" => {
            parser.children(|_, _| Err(malformed()))?;
            once(&mut format, LogKeyFormat::Simple)
        }
        "PartitionedPrefix" => once(&mut format, partitioned_prefix(parser)?),
        _ => Err(malformed()),
    })?;
    format.ok_or_else(malformed)
}

fn partitioned_prefix(parser: &mut PullParser<'_>) -> Result<LogKeyFormat, S3Error> {
    let mut source = None;
    parser.children(|parser, name| match name {
        "PartitionDateSource" => once(&mut source, parser.text()?),
        _ => Err(malformed()),
    })?;
    match source.as_deref() {
        Some("EventTime") => Ok(LogKeyFormat::ByEventTime),
        None | Some("DeliveryTime") => Ok(LogKeyFormat::ByDeliveryTime),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use crate::error::ErrorCode;
    use proptest::prelude::*;

    fn logging(key_format: Option<LogKeyFormat>) -> BucketLogging {
        BucketLogging {
            target_bucket: "logs".into(),
            target_prefix: "a&b/".into(),
            key_format,
        }
    }

    const FORMATS: [Option<LogKeyFormat>; 4] = [
        None,
        Some(LogKeyFormat::Simple),
        Some(LogKeyFormat::ByEventTime),
        Some(LogKeyFormat::ByDeliveryTime),
    ];

    #[test]
    fn document_round_trips() {
        for format in FORMATS {
            let logging = Some(logging(format));
            let xml = BucketLogging::to_xml(logging.as_ref());
            assert_eq!(BucketLogging::parse(xml.as_bytes()).unwrap(), logging);
        }
        let off = BucketLogging::to_xml(None);
        assert_eq!(BucketLogging::parse(off.as_bytes()).unwrap(), None);
    }

    #[test]
    fn incomplete_documents_are_malformed() {
        let code = |inner: &str| {
            let body = format!("<BucketLoggingStatus>{inner}</BucketLoggingStatus>");
            BucketLogging::parse(body.as_bytes()).unwrap_err().code
        };
        let named = "<TargetBucket>l</TargetBucket><TargetPrefix/>";
        for inner in [
            "<X/>",
            "<LoggingEnabled/>",
            "<LoggingEnabled><TargetBucket>l</TargetBucket></LoggingEnabled>",
            &format!("<LoggingEnabled>{named}<TargetObjectKeyFormat/></LoggingEnabled>"),
        ] {
            assert_eq!(code(inner), ErrorCode::MalformedXML, "{inner}");
        }
        let grants = format!(
            "<LoggingEnabled>{named}<TargetGrants><Grant/></TargetGrants></LoggingEnabled>"
        );
        assert_eq!(code(&grants), ErrorCode::NotImplemented);
    }

    #[test]
    fn keys_match_aws_format() {
        let source = LogSource {
            owner: "trousseau",
            region: "us-east-1",
            bucket: "photos",
        };
        let event_s = 1_700_000_000; // 2023-11-14T22:13:20Z
        let keys =
            FORMATS.map(|format| logging(format).key(source, event_s, event_s + DAY_S, "ID"));
        assert_eq!(
            keys,
            [
                "a&b/2023-11-15-22-13-20-ID",
                "a&b/2023-11-15-22-13-20-ID",
                "a&b/trousseau/us-east-1/photos/2023/11/14/2023-11-14-00-00-00-ID",
                "a&b/trousseau/us-east-1/photos/2023/11/15/2023-11-15-22-13-20-ID",
            ]
        );
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_refused(inner in ".{0,200}") {
            let _ = BucketLogging::parse(inner.as_bytes());
            let body = format!("<BucketLoggingStatus>{inner}</BucketLoggingStatus>");
            let _ = BucketLogging::parse(body.as_bytes());
        }
    }
}
