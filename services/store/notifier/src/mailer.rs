//! mailer: sends mail to users, through the relay of the alerts.
//!
//! Given: `door`, `bus`. Serves: [`Mail`]. Calls: nobody. It is a process of its own, because its
//! clients rank below the notifier, and because webhooks must not share a process with login links.

use crate::client::with_timeout;
use crate::receivers::{MailRelay, Receiver};
use crate::{Error, ReceiverSettings, mail};
use outside::Tls;
use protocol::bus::Accept;
use protocol::mail::{Mail, SendMail};
use runtime::{Bus, Given, IdleTimer, Serve};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../mailer.toml");

/// The kind of address in the manifest's `dials` section.
const KIND: &str = "mail-relay";
const CONNECTIONS_MAX: usize = 4;
/// Includes the wait for a connection.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than [`SEND_TIMEOUT`], so that no call is running at the exit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(25);

struct Mailer {
    bus: Bus,
    tls: Tls,
    relay: MailRelay,
    connections: Semaphore,
    idle: IdleTimer,
}

/// Takes the descriptors, and answers calls until the service is idle.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, relay: Option<ReceiverSettings>) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let Some(Receiver::Mail(relay)) = relay.as_ref().map(Receiver::new).transpose()? else {
        return Err(Error::NoRelay);
    };
    let tls = Tls::new(&given.setting("authorities")?).map_err(Error::Tls)?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let mailer = Rc::new(Mailer {
            bus,
            tls,
            relay,
            connections: Semaphore::new(CONNECTIONS_MAX),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::serve::<Mail, _>(door, supervisor, mailer.clone()) => {
                stopped.map_err(Error::Runtime)
            }
            () = mailer.idle.wait(|| false) => Ok(()),
        }
    })
}

impl Serve<Mail> for Mailer {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: SendMail,
        _: Vec<OwnedFd>,
    ) -> (Result<(), String>, Vec<OwnedFd>) {
        self.idle.record_use();
        (
            with_timeout(SEND_TIMEOUT, self.send(call)).await,
            Vec::new(),
        )
    }
}

impl Mailer {
    async fn send(&self, SendMail { to, subject, text }: SendMail) -> Result<(), String> {
        let to = vec![mail::parse_address(&to.0).ok_or("the address is invalid")?];
        let relay = MailRelay {
            to,
            ..self.relay.clone()
        };
        let _permit = self.connections.acquire().await;
        mail::send(&self.bus, &self.tls, KIND, &relay, &subject, &text.0).await
    }
}
