//! `invite`: a token with the addresses at which a new node can reach the cluster.

use crate::cluster::known_members;
use crate::console::{Console, optional_with_timeout};
use crate::report::{Answer, CommandError, done};
use crate::{node, status};
use clap::Args;
use protocol::addresses::is_public_address;
use protocol::cluster::{INVITATION_MS_DEFAULT, address_of};
use protocol::metadata::reply::Invited;
use protocol::metadata::{INVITATION_MS_MAX, INVITATION_MS_MIN, request};
use protocol::paths::{Contact, Paths};
use protocol::port_forwarding::{ListPorts, MAPPINGS, Ports};
use protocol::text::count;
use protocol::token::{OTHER_CONTACTS_MAX, Token};
use protocol::units;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for the call to portmap.
const PORTMAP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct InviteOptions {
    /// How long the token is valid, from 1m to 30d. The default is 24h.
    #[arg(long = "for", value_name = "DURATION", value_parser = lifetime_ms)]
    for_ms: Option<u64>,
    /// An extra address of this node to put in the token, such as a router's forwarded port.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = contact_address)]
    address: Option<SocketAddr>,
}

/// `invite`: creates a token, and shows the command for the new node.
pub(crate) async fn invite(console: &Console, options: InviteOptions) -> Answer {
    let for_ms = options.for_ms.unwrap_or(INVITATION_MS_DEFAULT);
    let Invited { token, expires_ms } = console.change(request::Invite { for_ms }).await?;
    let mut token: Token = token.parse().or(Err(CommandError::Mismatch("metadata")))?;
    // The token names the leader, with the address that it had when it last started. Substitute
    // this node, which is what the operator expects.
    let own = known_members(console).await?.into_iter().next();
    if let Some(contact) = own.and_then(|own| Some((own.key, address_of(&own.mesh)?))) {
        (token.key, token.mesh) = contact;
    }
    let (paths, mapped) = tokio::join!(status::paths(console), mapped_address(console));
    token.others = other_contacts(&token, options.address, mapped, &paths);

    let addresses: Vec<SocketAddr> = token.contacts().iter().map(|(_, at)| *at).collect();
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let advice = match addresses.iter().any(|at| is_public_address(at.ip())) {
        true => "",
        false => {
            " That works only within this network. For a node in another home, start this node with --open-ports, or set up port forwarding and use `node invite --address`."
        }
    };
    let token = token.to_text();
    let command = format!("trousseau up --join {token} --zone ZONE");
    let message = format!(
        "{token}\n\nRun this on the new node. ZONE is its location:\n  {command}\n\
         Or add to its node.toml: [cluster] with join = \"…\".\n\
         The new node must be able to connect to {}.{advice}\n\
         The token is valid for one node and expires in {}. Anybody who has it can join, so keep it secret.",
        list.join(" or "),
        exact_duration(for_ms)
    );
    let fields =
        json!({"token": token, "expires_ms": expires_ms, "command": command, "addresses": list});
    done(message, fields)
}

/// The address at which the router forwards the mesh port to this node.
async fn mapped_address(console: &Console) -> Option<SocketAddr> {
    let services = node::supervised(console).await.ok()?;
    services.iter().find(|service| service.name == "portmap")?;
    let ports = console.call::<Ports>("portmap", MAPPINGS, &ListPorts::Mesh);
    let mapping = optional_with_timeout(PORTMAP_TIMEOUT, ports).await?.pop()?;
    let address = mapping.public.filter(|_| mapping.problem.is_none())?;
    Some((address, mapping.port).into())
}

/// Returns the token's extra contacts: the address that the operator has given and, if the token's
/// own address is not public, the public addresses of this node and of other members.
fn other_contacts(
    token: &Token,
    given: Option<SocketAddr>,
    mapped: Option<SocketAddr>,
    paths: &Paths,
) -> Vec<Contact> {
    let with_key = |address| (token.key, address);
    let own = paths.own.iter().copied().map(with_key);
    let found = mapped
        .map(with_key)
        .into_iter()
        .chain(paths.reachable.clone())
        .chain(own);
    // An IPv6 address may be behind a firewall, or of no use to the new node.
    let is_enough = token.mesh.is_ipv4() && is_public_address(token.mesh.ip());
    let found = found.filter(|(_, at)| !is_enough && is_public_address(at.ip()));
    let mut contacts = Vec::new();
    for contact in given.map(with_key).into_iter().chain(found) {
        if contact != with_key(token.mesh) && !contacts.contains(&contact) {
            contacts.push(contact);
        }
    }
    contacts.truncate(OTHER_CONTACTS_MAX);
    contacts
}

fn contact_address(text: &str) -> Result<SocketAddr, &'static str> {
    address_of(text).ok_or("expected an IP address and a port, such as 203.0.113.7:3901")
}

/// Parses the lifetime of an invitation.
fn lifetime_ms(text: &str) -> Result<u64, String> {
    let bounds = INVITATION_MS_MIN..=INVITATION_MS_MAX;
    let found = units::duration_ms(text).filter(|ms| bounds.contains(ms));
    let [min, max] = [INVITATION_MS_MIN, INVITATION_MS_MAX].map(exact_duration);
    found.ok_or_else(|| format!("expected a duration from {min} to {max}, such as 30m, 24h or 7d"))
}

/// A human-readable duration, in the largest unit that divides it evenly.
fn exact_duration(ms: u64) -> String {
    match ms {
        ms if ms % 86_400_000 == 0 => count(ms / 86_400_000, "day"),
        ms if ms % 3_600_000 == 0 => count(ms / 3_600_000, "hour"),
        ms => count(ms / 60_000, "minute"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_parsed_within_their_bounds() {
        for (text, expected) in [
            ("1m", Some(60_000)),
            ("90m", Some(5_400_000)),
            ("24h", Some(INVITATION_MS_DEFAULT)),
            ("30d", Some(INVITATION_MS_MAX)),
            ("31d", None),
            ("0m", None),
            ("h", None),
            ("24", None),
            ("-1h", None),
            ("+1h", None),
            ("1.5h", None),
            ("99999999999999999999d", None),
            ("9999999999999999d", None),
            ("", None),
        ] {
            assert_eq!(lifetime_ms(text).ok(), expected, "{text}");
        }
        assert_eq!(exact_duration(INVITATION_MS_DEFAULT), "1 day");
        assert_eq!(exact_duration(5_400_000), "90 minutes");
    }

    #[test]
    fn token_gets_public_addresses_only_if_it_needs_them() {
        use protocol::cluster::{ClusterId, NodeKey};
        let (own, other) = (NodeKey([1; 32]), NodeKey([2; 32]));
        let [lan, router, public] =
            [[192, 168, 1, 20], [9, 9, 0, 1], [9, 9, 0, 2]].map(|ip| SocketAddr::from((ip, 3901)));
        let paths = Paths {
            own: vec![lan],
            reachable: vec![(own, router), (other, public)],
            ..Paths::default()
        };
        let contacts = |mesh, given, mapped| {
            let token = Token {
                cluster: ClusterId([1; 16]),
                secret: [2; 32],
                key: own,
                mesh,
                others: Vec::new(),
            };
            other_contacts(&token, given, mapped, &paths)
        };
        assert_eq!(contacts(lan, None, Some(router)), paths.reachable);
        // Nodes of release 0.2 can read a token without further contacts.
        assert_eq!(contacts(router, None, None), []);
        assert_eq!(contacts(router, Some(lan), None), [(own, lan)]);
    }
}
