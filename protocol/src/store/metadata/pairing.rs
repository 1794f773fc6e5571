//! Pairs each call with its reply, so that no caller matches on impossible replies.
//!
//! The enums are the wire format, and the service matches on them. For the callers, two macros
//! repeat each variant as a struct with the same name and fields. The macros take plain Rust in
//! parentheses, so that rustfmt formats their input.

use super::{MetadataError, Operation, Reply};

/// A metadata call with an associated reply type. The module [`request`](super::request) has one
/// implementation per call.
pub trait Request: Into<Operation> + 'static {
    /// The result of the call if it succeeds.
    type Reply: FromReply;
    /// The name of the call.
    const NAME: &'static str;

    /// Converts the reply to this call into its type.
    ///
    /// # Errors
    /// `Unavailable` if the reply has the wrong type, because the call's outcome is then unknown.
    fn unpack(reply: Reply) -> Result<Self::Reply, MetadataError> {
        Self::Reply::from_reply(reply).ok_or_else(|| unexpected_reply(Self::NAME))
    }
}

/// The content of one variant of [`Reply`].
pub trait FromReply: Sized + 'static {
    /// `None` for another variant.
    fn from_reply(reply: Reply) -> Option<Self>;
}

#[cold]
pub(super) fn unexpected_reply(call: &str) -> MetadataError {
    MetadataError::Unavailable(format!(
        "unexpected reply to {call}; check that this program and all nodes have the same release"
    ))
}

/// Declares an enum of calls, and a [`Request`] for each variant that has `#[reply(Type)]`.
macro_rules! requests {
    (
        $(#[$meta:meta])*
        pub enum $enum:ident {$(
            $(#[doc = $doc:literal])*
            $(#[reply($reply:ty)])?
            $name:ident $(($inner:ty))? $({ $($fields:tt)* })?,
        )*}
    ) => {
        $(#[$meta])*
        pub enum $enum {$(
            $(#[doc = $doc])*
            $name $(($inner))? $({ $($fields)* })?,
        )*}
        $(requests!(@struct $enum [$($reply)?] $(#[doc = $doc])* $name $(($inner))? $({ $($fields)* })?);)*
    };
    (@struct $enum:ident [] $($variant:tt)*) => {};
    (@struct $enum:ident [$reply:ty] $(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name;
        requests!(@impl $name, $reply, _request => $enum::$name);
    };
    (@struct $enum:ident [$reply:ty] $(#[$doc:meta])* $name:ident ($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name(pub $inner);
        requests!(@impl $name, $reply, request => $enum::$name(request.0));
    };
    (@struct $enum:ident [$reply:ty] $(#[$doc:meta])* $name:ident {
        $($(#[doc = $field_doc:literal])* $(#[serde $serde:tt])? $field:ident: $type:ty,)*
    }) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name {
            $($(#[doc = $field_doc])* pub $field: $type,)*
        }
        requests!(@impl $name, $reply, request => $enum::$name { $($field: request.$field),* });
    };
    (@impl $name:ident, $reply:ty, $request:ident => $variant:expr) => {
        impl $crate::metadata::Request for $name {
            type Reply = $reply;
            const NAME: &'static str = stringify!($name);
        }
        impl From<$name> for $crate::metadata::Operation {
            #[inline]
            fn from($request: $name) -> Self {
                $variant.into()
            }
        }
    };
}

/// Declares [`Reply`], and implements [`FromReply`] for the content of each variant: `()` if it has
/// none, its value if it has one, and a new struct if it has named fields. So no two variants can
/// have a value of the same type.
macro_rules! replies {
    (
        $(#[$meta:meta])*
        pub enum $enum:ident {$(
            $(#[doc = $doc:literal])*
            $name:ident $(($($inner:tt)*))? $({ $($fields:tt)* })?,
        )*}
    ) => {
        $(#[$meta])*
        pub enum $enum {$(
            $(#[doc = $doc])*
            $name $(($($inner)*))? $({ $($fields)* })?,
        )*}
        $(replies!(@content $(#[doc = $doc])* $name $(($($inner)*))? $({ $($fields)* })?);)*
    };
    (@content $(#[$doc:meta])* $name:ident) => {
        replies!(@impl (), Reply::$name => ());
    };
    (@content $(#[$doc:meta])* $name:ident ($(#[serde $serde:tt])? $inner:ty)) => {
        replies!(@impl $inner, Reply::$name(value) => value);
    };
    (@content $(#[$doc:meta])* $name:ident {
        $($(#[doc = $field_doc:literal])* $(#[serde $serde:tt])? $field:ident: $type:ty,)*
    }) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name {
            $($(#[doc = $field_doc])* pub $field: $type,)*
        }
        replies!(@impl $name, Reply::$name { $($field),* } => Self { $($field),* });
    };
    (@impl $type:ty, $variant:pat => $content:expr) => {
        impl $crate::metadata::FromReply for $type {
            #[inline]
            fn from_reply(reply: Reply) -> Option<Self> {
                match reply {
                    $variant => Some($content),
                    _ => None,
                }
            }
        }
    };
}

pub(super) use {replies, requests};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::request::{DeleteKey, GetKeyPolicy, ListVersions};
    use crate::metadata::{Call, Change, Metadata};
    use crate::wire::Conversation;

    #[test]
    fn request_becomes_the_variant_with_its_name() {
        let access_key = || "GK1".to_owned();
        let call = Call::from(DeleteKey {
            access_key: access_key(),
        });
        let change = Change::DeleteKey {
            access_key: access_key(),
        };
        assert_eq!(call.operation, Operation::Change(change));
        assert!(format!("{:?}", Metadata::kind(&call)).starts_with(DeleteKey::NAME));
    }

    #[test]
    fn reply_to_another_call_is_an_error() {
        assert_eq!(DeleteKey::unpack(Reply::Done), Ok(()));
        assert_eq!(GetKeyPolicy::unpack(Reply::Setting(None)), Ok(None));
        assert_eq!(
            GetKeyPolicy::unpack(Reply::Done),
            Err(unexpected_reply("GetKeyPolicy"))
        );
    }

    #[test]
    fn listing_unpacks_with_and_without_storage_classes() {
        for classes in [Vec::new(), vec![(0, "GLACIER".to_owned())]] {
            let page = Reply::Versions {
                entries: Vec::new(),
                next: None,
            };
            let unpacked = ListVersions::unpack(page.with_storage_classes(classes.clone()));
            assert_eq!(unpacked.map(|(_, classes)| classes), Ok(classes));
        }
    }
}
