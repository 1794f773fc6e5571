//! Maps host names to addresses in a server's network namespace. Each name gets its own loopback
//! address, so the address of a connection identifies which host the program wants. No I/O.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, RCODE, ResourceRecord, TYPE};
use std::collections::VecDeque;
use std::net::Ipv4Addr;

const FIRST: Ipv4Addr = Ipv4Addr::new(127, 128, 0, 0);
const ADDRESSES: u32 = 1 << 22;
/// The maximum number of names. The least recently used name is evicted.
const NAMES_MAX: usize = 4_096;
const TTL_S: u32 = 60;

#[derive(Default)]
pub(crate) struct Hosts {
    /// The names of the server's own containers.
    pub(crate) own: Vec<(String, Ipv4Addr)>,
    /// Most recently used first.
    names: VecDeque<(String, Ipv4Addr)>,
    last_number: u32,
}

impl Hosts {
    /// Adds the answer for `name` to `response`. `exists` tells whether the program may reach a
    /// name.
    pub(crate) fn answer(
        &mut self,
        response: &mut Packet<'_>,
        name: String,
        exists: impl Fn(&str) -> bool,
    ) {
        let own = self
            .own
            .iter()
            .find(|(own, _)| *own == name)
            .map(|(_, at)| *at);
        if own.is_none() && !exists(&name) {
            *response.rcode_mut() = RCODE::NameError;
        } else if let Some(query) = response
            .questions
            .first()
            .filter(|one| one.qtype == TYPE::A.into())
        {
            let address = RData::A(own.unwrap_or_else(|| self.address_of(name)).into());
            let record = ResourceRecord::new(query.qname.clone(), CLASS::IN, TTL_S, address);
            response.answers.push(record);
        }
    }

    pub(crate) fn name_of(&mut self, address: Ipv4Addr) -> Option<String> {
        let (name, _) = self.names.iter().find(|(_, at)| *at == address)?.clone();
        self.address_of(name.clone());
        Some(name)
    }

    fn address_of(&mut self, name: String) -> Ipv4Addr {
        let known = self.names.iter().position(|(known, _)| *known == name);
        let address = match known.and_then(|at| self.names.remove(at)) {
            Some((_, address)) => address,
            None => {
                self.last_number = self.last_number % ADDRESSES + 1;
                Ipv4Addr::from_bits(FIRST.to_bits() + self.last_number)
            }
        };
        self.names.push_front((name, address));
        self.names.truncate(NAMES_MAX);
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name_server::Query;
    use proptest::prelude::*;

    #[test]
    fn name_in_use_keeps_its_address_exclusively() {
        let mut hosts = Hosts::default();
        let [used, unused] = ["db", "once"].map(|name| hosts.address_of(name.into()));
        for number in 0..NAMES_MAX {
            hosts.address_of(number.to_string());
            assert_eq!(hosts.name_of(used).as_deref(), Some("db"));
        }
        assert_eq!(hosts.name_of(unused), None);
    }

    proptest! {
        #[test]
        fn no_query_resolves_a_name_that_is_not_granted(changed in prop::collection::vec((0_usize..20, any::<u8>()), 0..4)) {
            let mut question = *b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x02db\0\0\x01\0\x01";
            let mut hosts = Hosts::default();
            let mut ask = |question: &[u8]| {
                if let Some(mut query) = Query::parse(question) {
                    hosts.answer(&mut query.response, query.name, |name| name == "db");
                }
            };
            ask(&question);
            for (at, byte) in changed {
                question[at] = byte;
            }
            ask(&question);
            prop_assert_eq!(hosts.names.len(), 1);
        }
    }
}
