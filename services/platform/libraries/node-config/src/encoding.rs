//! The two encodings of a value. TOML has the text that the operator writes, which is parsed and
//! validated. A message between processes has the parsed fields, so that `config` parses no text.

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

/// For `#[serde(with)]`. The binary form of a socket address would lose the zone of
/// `[fe80::1%2]:80`.
pub(crate) mod with_zone {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::net::SocketAddr;

    /// An address, or an optional one.
    pub(crate) trait Address: Copy + Serialize + serde::de::DeserializeOwned {
        fn get(&mut self) -> Option<&mut SocketAddr>;
    }

    impl Address for SocketAddr {
        fn get(&mut self) -> Option<&mut SocketAddr> {
            Some(self)
        }
    }

    impl Address for Option<SocketAddr> {
        fn get(&mut self) -> Option<&mut SocketAddr> {
            self.as_mut()
        }
    }

    pub(crate) fn serialize<A: Address, S: Serializer>(
        &(mut address): &A,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        let zone = match address.get() {
            Some(SocketAddr::V6(address)) => address.scope_id(),
            _ => 0,
        };
        (address, zone).serialize(output)
    }

    pub(crate) fn deserialize<'de, A: Address, D: Deserializer<'de>>(
        input: D,
    ) -> Result<A, D::Error> {
        if input.is_human_readable() {
            return A::deserialize(input);
        }
        let (mut address, zone) = <(A, u32)>::deserialize(input)?;
        if let Some(SocketAddr::V6(address)) = address.get() {
            address.set_scope_id(zone);
        }
        Ok(address)
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeConfig, Platform};

    #[test]
    fn documented_settings_survive_a_message() {
        let manual = include_str!("../../../../../docs/reference/node-toml.md");
        let example = manual.split("```toml").nth(1).unwrap();
        let file = NodeConfig::salvage(example.split("```").next().unwrap());
        assert!(file.uses_host_names() && file.ssh.has_keys());
        let mut node = NodeConfig::defaults(Platform::Appliance).overridden_by(file);
        node.s3.listen = Some("[fe80::1%2]:80".parse().unwrap());
        let message = postcard::to_vec(&node).unwrap();
        assert_eq!(postcard::from_bytes(&message), Ok(node));
    }
}
