//! notifier: delivers object events and alerts to webhooks, one request for each, in order,
//! repeated until the webhook accepts it, and alerts by mail.
//!
//! Given: `bus` (restricted to metadata, the `console` service and the configured webhooks).
//! Serves: nobody. Calls: metadata, which grants it only the pending events, and the `console`
//! service, which grants it only the findings of `status`. Stores nothing: an event stays in
//! metadata until its webhook has answered 2xx, so a restarted notifier repeats the deliveries that
//! were not yet confirmed. Absent: any socket of its own, any address.
//!
//! How to read it: [`receivers`] parses the configuration, [`delivery`] is the loop that serves one
//! webhook, [`alerts`] reports problems to a receiver, [`alert_message`] writes the text for it,
//! [`client`] sends a request and [`mail`] a mail over a connection from the bus.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod alert_message;
mod alerts;
mod client;
mod delivery;
mod mail;
mod receivers;
#[cfg(test)]
mod tests;

use alerts::{Alerts, Pace};
use delivery::{Delivery, Timing};
use outside::Tls;
use protocol::metadata::scope::EVENTS;
use receivers::Receiver;
use runtime::{Given, Link};
use std::fmt;
use std::rc::Rc;

/// Why the notifier stops.
#[derive(Debug)]
pub enum Error {
    /// The process did not receive what its manifest lists, or its supervisor has closed the
    /// channel.
    Runtime(runtime::Error),
    /// A line of the setting `webhooks` is malformed. Holds the line number only, because the line
    /// contains a password.
    Receiver(usize),
    /// TLS cannot be used.
    Tls(rustls::Error),
    /// The kernel gives no random numbers.
    Random,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Runtime(error) => error.fmt(f),
            Self::Random => write!(f, "getrandom(2) has failed"),
            Self::Receiver(line) => write!(f, "setting webhooks: line {line} is malformed"),
            Self::Tls(error) => write!(f, "TLS: {error}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self::Runtime(error)
    }
}

/// Takes the descriptors and runs one task per webhook until the supervisor stops the process.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given) -> Result<(), Error> {
    let bus = given.channel("bus")?;
    let region = given.setting("region")?;
    let receivers = receivers::parse(&given.setting("webhooks")?)?;
    let tls = Tls::new(&given.setting("authorities")?).map_err(Error::Tls)?;
    let alerts = given.setting("alerts")?;
    let supervisor = given.finish()?; // An unexpected descriptor is an error.

    let mut holder = [0; 8];
    getrandom::fill(&mut holder).map_err(|_| Error::Random)?;
    let holder = u64::from_ne_bytes(holder);

    runtime::run(bus, async |bus| {
        let metadata = Rc::new(Link::in_scope(bus.clone(), "metadata", EVENTS));
        supervisor.ready(format!("{} receivers", receivers.len()))?;
        for receiver in receivers {
            let (metadata, timing) = (metadata.clone(), Timing::production());
            let outside = (bus.clone(), tls.clone());
            if alerts.split(' ').any(|name| name == receiver.name()) {
                let (receiver, pace) = (receiver.clone(), Pace::production());
                let (outside, metadata) = (outside.clone(), metadata.clone());
                let alerts = Alerts::new(receiver, outside, metadata, holder, timing, pace);
                tokio::task::spawn_local(alerts.run());
            }
            if let Receiver::Webhook(webhook) = receiver {
                let delivery = Delivery::new(webhook, &region, outside, metadata, holder, timing);
                tokio::task::spawn_local(delivery.run());
            }
        }
        Ok(runtime::supervise(&supervisor, || true).await?)
    })
}
