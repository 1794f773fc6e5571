//! The two encodings of a value. TOML has the text that the operator writes, which is parsed and
//! validated. A message between processes has the parsed fields, so that init parses no text.

/// Implements both for a type that derives its fields' encoding with `#[serde(remote = "Self")]`,
/// and implements `TryFrom<$written>`.
macro_rules! written_as {
    ($written:ty, $name:ident $(<$port:ident>)?) => {
        impl<'de $(, const $port: u16)?> serde::Deserialize<'de> for $name $(<$port>)? {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                if !input.is_human_readable() {
                    return Self::deserialize(input);
                }
                let written: $written = serde::Deserialize::deserialize(input)?;
                Self::try_from(written).map_err(serde::de::Error::custom)
            }
        }

        impl $(<const $port: u16>)? serde::Serialize for $name $(<$port>)? {
            fn serialize<S: serde::Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, output)
            }
        }
    };
}

pub(crate) use written_as;

#[cfg(test)]
mod tests {
    use crate::{NodeConfig, Platform};

    #[test]
    fn documented_settings_survive_a_message() {
        let manual = include_str!("../../../../../docs/reference/node-toml.md");
        let example = manual.split("```toml").nth(1).unwrap();
        let file = NodeConfig::salvage(example.split("```").next().unwrap());
        assert!(file.uses_host_names() && file.ssh.has_keys());
        let node = NodeConfig::defaults(Platform::Appliance).overridden_by(file);
        let message = postcard::to_stdvec(&node).unwrap();
        assert_eq!(postcard::from_bytes(&message), Ok(node));
    }
}
