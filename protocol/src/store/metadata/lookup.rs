//! The reads of the registry that [`Operation::LookUp`] combines in one call.

use super::{BucketId, MetadataError, Operation, Reply, Request, reply, request};
use crate::bucket_settings::SettingKind;
use serde::{Deserialize, Serialize};

/// The maximum number of lookups in a call. They fit a message even with the longest names.
pub const LOOKUPS_MAX: usize = 250;

macro_rules! lookups {
    ($($name:ident { $($field:ident: $type:ty),* },)*) => {
        /// A read in a batch. Unlike an [`Operation`], it can be neither a change nor a batch.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Lookup {$(
            /// The [`request`] with this name.
            $name {$(
                /// As in the request.
                $field: $type,
            )*},
        )*}

        impl Lookup {
            /// The same read as a separate call.
            pub fn to_operation(&self) -> Operation {
                match self.clone() {
                    $(Self::$name { $($field),* } => request::$name { $($field),* }.into(),)*
                }
            }
        }

        $(impl From<request::$name> for Lookup {
            fn from(request: request::$name) -> Self {
                Self::$name { $($field: request.$field),* }
            }
        })*
    };
}

// The order is the wire format: add new ones at the end.
lookups! {
    Authorize { access_key: Option<String>, bucket: Option<String> },
    GetBucketSetting { bucket: BucketId, kind: SettingKind },
    ListShares { bucket: String },
    ExportUser { user: String },
    VaultEntry { name: String },
}

impl Lookup {
    /// Converts the outcome of a read to its entry in [`Reply::Lookups`].
    ///
    /// # Errors
    /// Any error except for a missing bucket or user. It fails the whole batch.
    pub fn entry<T>(outcome: Result<T, MetadataError>) -> Result<Option<T>, MetadataError> {
        match outcome {
            Err(MetadataError::NoSuchBucket | MetadataError::NoSuchUser) => Ok(None),
            outcome => outcome.map(Some),
        }
    }
}

impl reply::Lookups {
    /// Converts the replies to their type, and removes the answered lookups from `pending`.
    ///
    /// # Errors
    /// `Unavailable` if the number or the type of the replies is wrong.
    pub fn unpack<R: Request>(
        self,
        pending: &mut &[Lookup],
    ) -> Result<Vec<Option<R::Reply>>, MetadataError> {
        let count = self.replies.len();
        let rest = (*pending).get(count..).filter(|_| count > 0);
        *pending = rest.ok_or_else(|| super::pairing::unexpected_reply(R::NAME))?;
        let unpack = |reply: Option<Reply>| reply.map(R::unpack).transpose();
        self.replies.into_iter().map(unpack).collect()
    }
}

impl Reply {
    /// The replies in a batch, or else this reply.
    pub fn parts_mut(&mut self) -> impl Iterator<Item = &mut Self> {
        let (batch, single) = match self {
            Self::Lookups { replies } => (Some(replies), None),
            single => (None, Some(single)),
        };
        batch.into_iter().flatten().flatten().chain(single)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_batches_are_refused() {
        let wrap = |inner, _| {
            Some(Reply::Lookups {
                replies: vec![inner],
            })
        };
        for (depth, is_accepted) in [(1, true), (100, false)] {
            let bytes = postcard::to_vec(&(0..depth).fold(None, wrap));
            let decoded = bytes.map(|bytes| postcard::from_bytes::<Option<Reply>>(&bytes).is_ok());
            assert_eq!(decoded, Ok(is_accepted));
        }
    }
}
