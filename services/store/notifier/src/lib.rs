//! notifier: delivers object events and alerts to webhooks, and alerts by mail. Each event or alert
//! is one request, sent in order and retried until the webhook accepts it.
//!
//! Given: `bus` (restricted to metadata, `monitor` and the configured webhooks).
//! Serves: nobody. Calls: metadata, which grants it only the pending events, and `monitor`,
//! which reports the findings of `status`. Stores nothing: an event stays in
//! metadata until its webhook has answered 2xx, so a restarted notifier repeats the deliveries that
//! were not yet confirmed. It opens no socket and knows no address.
//!
//! Modules: [`receivers`] holds the configuration, [`delivery`] is the loop that serves one
//! webhook, [`alerts`] reports problems to a receiver, [`alert_message`] and [`discord`] format
//! those alerts, [`client`] and [`mail`] send HTTP requests and mail over connections from the
//! bus. [`mailer`] is a second service, which sends mail to users.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod alert_message;
mod alerts;
mod client;
mod delivery;
mod discord;
mod mail;
pub mod mailer;
mod receivers;
mod starttls;
#[cfg(test)]
mod tests;

use alerts::{AlertTiming, Alerts};
use delivery::{Delivery, Timing};
use outside::Tls;
use protocol::metadata::scope::EVENTS;
use receivers::Receiver;
use runtime::{Given, Link};
use serde::{Deserialize, Serialize};
use std::rc::Rc;

pub use receivers::{ReceiverSettings, Target};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Why the notifier stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process did not receive what its manifest lists, or its supervisor has closed the
    /// channel.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The settings of a receiver are invalid. Holds only its name, because the settings contain a
    /// password.
    #[error("the URL of webhook {0:?} is invalid")]
    Receiver(String),
    /// The mailer was started without a relay.
    #[error("no mail relay is configured")]
    NoRelay,
    /// TLS cannot be used.
    #[error("cannot initialise TLS: {0}")]
    Tls(rustls::Error),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The region that is reported in events.
    pub region: String,
    /// The webhooks and the mail relays.
    pub receivers: Vec<ReceiverSettings>,
    /// The names of the receivers of alerts.
    pub alerts: Vec<String>,
}

/// Takes the descriptors and runs one task per webhook until the supervisor stops the process.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let bus = given.channel("bus")?;
    let Settings {
        region,
        receivers,
        alerts,
    } = settings;
    let receivers = Receiver::all_valid(&receivers);
    let tls = Tls::new(&given.setting("authorities")?).map_err(Error::Tls)?;
    let supervisor = given.finish()?; // An unexpected descriptor is an error.

    let holder = runtime::random_u64();

    runtime::run(bus, async |bus| {
        let metadata = Rc::new(Link::in_scope(bus.clone(), "metadata", EVENTS));
        supervisor.ready(protocol::text::count(receivers.len(), "receiver"))?;
        for receiver in receivers {
            let (metadata, mut timing) = (metadata.clone(), Timing::production());
            let network = (bus.clone(), tls.clone());
            if alerts.iter().any(|name| name == receiver.name()) {
                timing = Timing::for_alert_receiver();
                let (receiver, alert_timing) = (receiver.clone(), AlertTiming::production());
                let (network, metadata) = (network.clone(), metadata.clone());
                let alerts = Alerts::new(receiver, network, metadata, holder, timing, alert_timing);
                tokio::task::spawn_local(alerts.run());
            }
            if let Receiver::Webhook(webhook) = receiver {
                let delivery = Delivery::new(webhook, &region, network, metadata, holder, timing);
                tokio::task::spawn_local(delivery.run());
            }
        }
        Ok(runtime::supervise(&supervisor, || true).await?)
    })
}
