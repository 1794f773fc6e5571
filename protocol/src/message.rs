//! Texts for people, with codes and parameters that a program can test and translate.
//!
//! [`message!`](crate::message!) declares a code with its English text. The web console has the
//! French text of each code.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Add, AddAssign, Deref};

/// The deepest nesting of parameters that a peer may send.
const DEPTH_MAX: usize = 16;

/// Makes a [`Message`] from a code, its English text and its [parameters](Parameter):
/// `message!("disk-full", "{node} has {free} free.", node, free = size(bytes))`.
///
/// `message!("code" => error, …)` takes the finished English text from `error` instead.
#[macro_export]
macro_rules! message {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($code:literal, $text:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {{
        // The compiler compares the placeholders with the parameters. `concat!` forbids captures.
        let _ = || ::std::format!(::std::concat!($text) $(, $name = "")*);
        $crate::message::Message::from_template(
            $code,
            $text,
            &[$((stringify!($name), &$crate::message!(@value $name $($value)?))),*],
        )
    }};
    ($code:literal => $text:expr $(, $name:ident)* $(,)?) => {
        $crate::message::Message::new($code, $text.to_string(), &[$((stringify!($name), &$name)),*])
    };
}

/// An English text, and the parts that it consists of. `+` joins messages.
///
/// Its serialized form must not change, because records in the vault contain it. Output has
/// [`Self::as_str`] and [`Self::coded`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    english: String,
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    /// A name, a number, punctuation, or a text that has no code.
    Text(String),
    Phrase {
        code: String,
        #[serde(deserialize_with = "limit_depth")]
        parameters: Vec<(String, Vec<Part>)>,
    },
}

/// The form of parts in JSON.
#[derive(Serialize)]
#[serde(untagged)]
enum Coded<'a> {
    Text(&'a str),
    Phrase {
        code: &'a str,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        parameters: BTreeMap<&'a str, Coded<'a>>,
    },
    Sequence(Vec<Coded<'a>>),
}

/// The value of a placeholder: a name, a number or another message.
pub trait Parameter {
    /// Converts the value, and keeps its codes.
    fn to_message(&self) -> Message;
}

impl Message {
    #[doc(hidden)]
    pub fn new(code: &str, english: String, parameters: &[(&str, &dyn Parameter)]) -> Self {
        let parameters = parameters.iter();
        let parameters = parameters.map(|(name, value)| ((*name).into(), value.to_message().parts));
        let parts = vec![Part::Phrase {
            code: code.into(),
            parameters: parameters.collect(),
        }];
        Self { english, parts }
    }

    #[doc(hidden)]
    pub fn from_template(code: &str, text: &str, parameters: &[(&str, &dyn Parameter)]) -> Self {
        let mut english = String::new();
        for (index, piece) in text.split(['{', '}']).enumerate() {
            match parameters.iter().find(|(name, _)| *name == piece) {
                Some((_, value)) if index % 2 == 1 => english += &value.to_message(),
                _ => english += piece,
            }
        }
        Self::new(code, english, parameters)
    }

    /// The items, with `separator` between them.
    pub fn join(items: impl IntoIterator<Item: Parameter>, separator: impl Parameter) -> Self {
        let items = items.into_iter().map(|item| item.to_message());
        let joined = items.reduce(|joined, item| joined + &separator + item);
        joined.unwrap_or_default()
    }

    /// `a or b or c`.
    pub fn any_of(items: impl IntoIterator<Item: Parameter>) -> Self {
        Self::join(items, message!("or", " or "))
    }

    /// `a and b and c`.
    pub fn all_of(items: impl IntoIterator<Item: Parameter>) -> Self {
        Self::join(items, message!("and", " and "))
    }

    /// The English text.
    pub fn as_str(&self) -> &str {
        &self.english
    }

    /// The code of the first part.
    pub fn code(&self) -> Option<&str> {
        match self.parts.first()? {
            Part::Text(_) => None,
            Part::Phrase { code, .. } => Some(code),
        }
    }

    /// Whether a part has this code. Parameters do not count.
    pub fn has_code(&self, wanted: &str) -> bool {
        let mut parts = self.parts.iter();
        parts.any(|part| matches!(part, Part::Phrase { code, .. } if code == wanted))
    }

    /// The form for JSON: a string, `{"code": …, "parameters": {…}}`, or an array of these.
    pub fn coded(&self) -> impl Serialize {
        coded(&self.parts)
    }
}

fn coded(parts: &[Part]) -> Coded<'_> {
    match parts {
        [Part::Text(text)] => Coded::Text(text),
        [Part::Phrase { code, parameters }] => {
            let mut map = BTreeMap::new();
            for (name, value) in parameters {
                map.insert(name.as_str(), coded(value));
            }
            Coded::Phrase {
                code,
                parameters: map,
            }
        }
        _ => Coded::Sequence(parts.chunks(1).map(coded).collect()),
    }
}

/// postcard does not limit recursion, so a peer could otherwise overflow the stack.
pub(crate) fn limit_depth<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(D::Error::custom("a message is nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let result = T::deserialize(input);
    DEPTH.set(depth);
    result
}

impl Parameter for Message {
    fn to_message(&self) -> Message {
        self.clone()
    }
}

impl<T: Parameter + ?Sized> Parameter for &T {
    fn to_message(&self) -> Message {
        (**self).to_message()
    }
}

macro_rules! plain_parameters {
    ($($type:ty),*) => {$(
        impl Parameter for $type {
            fn to_message(&self) -> Message {
                self.to_string().into()
            }
        }
    )*};
}
plain_parameters!(
    str,
    String,
    u8,
    u16,
    u32,
    u64,
    u128,
    usize,
    std::net::IpAddr
);

impl From<String> for Message {
    fn from(english: String) -> Self {
        let parts = vec![Part::Text(english.clone())];
        Self { english, parts }
    }
}

impl From<&str> for Message {
    fn from(english: &str) -> Self {
        english.to_owned().into()
    }
}

impl From<Message> for String {
    fn from(message: Message) -> Self {
        message.english
    }
}

impl<T: Parameter> AddAssign<T> for Message {
    fn add_assign(&mut self, other: T) {
        let other = other.to_message();
        self.english += &other.english;
        self.parts.extend(other.parts);
    }
}

impl<T: Parameter> Add<T> for Message {
    type Output = Self;

    fn add(mut self, other: T) -> Self {
        self += other;
        self
    }
}

impl Deref for Message {
    type Target = str;

    fn deref(&self) -> &str {
        &self.english
    }
}

impl fmt::Display for Message {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.english.fmt(formatter)
    }
}

impl PartialEq<&str> for Message {
    fn eq(&self, english: &&str) -> bool {
        self.english == *english
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_never_read_as_placeholders() {
        let (a, b) = ("{b}", Message::any_of(["x", "y"]));
        let message = message!("test", "{a}b{b}, {a}", a, b) + ".";
        assert_eq!(message, "{b}bx or y, {b}.");
        assert_eq!(message.code(), Some("test"));
    }

    #[test]
    fn deep_nesting_from_a_peer_is_refused() {
        for (depth, is_accepted) in [(DEPTH_MAX + 1, false), (DEPTH_MAX, true)] {
            let nest = |inner: Message, _| message!("test", "({inner})", inner);
            let sent = (0..depth).fold(Message::default(), nest);
            let bytes = postcard::to_vec(&sent).unwrap();
            let received = postcard::from_bytes::<Message>(&bytes).ok();
            assert_eq!(received, is_accepted.then_some(sent));
        }
    }
}
