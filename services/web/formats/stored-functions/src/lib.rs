//! The storage format of functions. No I/O.
//!
//! The operator's [`Grant`] is a setting of the bucket. Everything else is in a second bucket,
//! [`bucket_for`], because the site's bucket is often public, and tools that mirror a site delete
//! objects that they do not recognise.
#![forbid(unsafe_code)]

use http::{HeaderMap, HeaderValue};
use protocol::functions::Language;
use s3_wire::query::{Query, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use protocol::functions::{BUCKET_PREFIX, CLOCK, EVENTS, bucket_for};

/// Key prefix, followed by `NAME`. Holds the program, with its [`Manifest`] as metadata.
pub const PROGRAMS: &str = "programs/";
/// Key prefix, followed by `NAME/NODE`. Holds the function's last log lines on that node.
pub const LOGS: &str = "logs/";
/// The maximum size of a program.
pub const PROGRAM_BYTES_MAX: u32 = 16 << 20;
/// Every node picks up a new version or grant within this time.
pub const FUNCTION_CACHE_TTL: std::time::Duration = std::time::Duration::from_secs(1);

/// What the operator allows the functions of one bucket to use. Stored as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The bucket's name. Restoring the bucket under another name copies the grant too; this field
    /// makes that copy invalid.
    pub bucket: String,
    /// The upper bounds for the limits of each function.
    pub limits: Limits,
    /// An access key that can read and write both buckets. No function sees it.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
}

/// The limits of one function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The memory of its process, in MiB.
    pub memory_mb: u32,
    /// The timeout of one request.
    pub seconds: u32,
}

impl Limits {
    /// The limits that apply unless the operator sets others.
    pub const DEFAULT: Self = Self {
        memory_mb: 64,
        seconds: 10,
    };
    /// The lowest limits.
    pub const MIN: Self = Self {
        memory_mb: 8,
        seconds: 1,
    };
    /// The highest limits that an operator can set.
    pub const MAX: Self = Self {
        memory_mb: 512,
        seconds: 900,
    };

    /// Sets `memory` or `seconds`.
    ///
    /// # Errors
    /// The name is unknown, or the value is not between [`Limits::MIN`] and `max`.
    pub fn set(&mut self, name: &str, value: &str, max: Self) -> Result<(), String> {
        let (limit, min, max) = match name {
            "memory" => (&mut self.memory_mb, Self::MIN.memory_mb, max.memory_mb),
            "seconds" => (&mut self.seconds, Self::MIN.seconds, max.seconds),
            _ => return Err("unknown option".into()),
        };
        let number = value.parse().ok();
        let number = number.filter(|number| (min..=max).contains(number));
        *limit = number.ok_or(format!("must be between {min} and {max}"))?;
        Ok(())
    }
}

/// What a function may do with the objects of its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// No access.
    None,
    /// GET and HEAD.
    Read,
    /// All methods.
    Write,
}

/// The limits, permissions and environment of one function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Its limits, which never exceed the grant's.
    pub limits: Limits,
    /// Its access to its bucket.
    pub access: Access,
    /// Whether visitors may call it.
    pub is_public: bool,
    /// The language runtime; `None` for a static executable.
    pub language: Option<Language>,
    /// Its environment variables.
    pub environment: BTreeMap<String, String>,
}

impl Manifest {
    /// Reads the metadata of a program. Missing or invalid permissions default to none, and limits
    /// to the grant's.
    pub fn read(headers: &HeaderMap, granted: Limits) -> Self {
        let value = |name: &str| {
            let found = headers.get(format!("x-amz-meta-{name}"));
            found.and_then(|value| value.to_str().ok()).unwrap_or("")
        };
        let mut limits = granted;
        for name in ["memory", "seconds"] {
            let _ = limits.set(name, value(name), granted);
        }
        let variables = Query::parse(value("env"));
        let variables = variables.iter().flat_map(Query::iter);
        Self {
            limits,
            access: match value("access") {
                "read" => Access::Read,
                "write" => Access::Write,
                _ => Access::None,
            },
            language: value("runtime").parse().ok(),
            is_public: value("public") == "true",
            environment: variables
                .map(|(name, value)| (name.into(), value.unwrap_or_default().into()))
                .collect(),
        }
    }

    /// Encodes the manifest as the object metadata of its program.
    pub fn headers(&self) -> HeaderMap {
        let variables = self.environment.iter();
        let variables =
            variables.map(|(name, value)| format!("{}={}", encode(name), encode(value)));
        let values = [
            ("memory", self.limits.memory_mb.to_string()),
            ("seconds", self.limits.seconds.to_string()),
            ("access", format!("{:?}", self.access).to_ascii_lowercase()),
            ("public", self.is_public.to_string()),
            ("env", Vec::from_iter(variables).join("&")),
        ];
        let header = |(name, value)| {
            let name = format!("x-amz-meta-{name}").parse().ok()?;
            Some((name, HeaderValue::try_from(value).ok()?))
        };
        let runtime = self.language.map(|one| ("runtime", one.as_str().into()));
        values
            .into_iter()
            .chain(runtime)
            .filter_map(header)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn manifest_round_trips_with_limits_capped_by_the_grant(
            memory_mb in 8..200_u32,
            is_public: bool,
            language in proptest::option::of(Just(Language::JavaScript)),
            environment in btree_map("[A-Z_]{1,8}", ".{0,20}", 0..4),
        ) {
            let limits = Limits { memory_mb, seconds: 3 };
            let mut manifest = Manifest { limits, access: Access::Read, is_public, language, environment };
            let read = Manifest::read(&manifest.headers(), Limits::DEFAULT);
            manifest.limits.memory_mb = memory_mb.min(64);
            prop_assert_eq!(read, manifest);
        }
    }
}
