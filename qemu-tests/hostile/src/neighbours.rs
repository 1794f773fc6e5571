//! A well-behaved server and client: the server answers with the client's node, and the client logs
//! each answer that differs from the last.

use protocol::bus::{Accept, Origin};
use protocol::wire::Conversation;
use runtime::{Bus, Error, Given, Link, Serve};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::LocalSet;

/// The server's name in the manifests.
const GREETER: &str = "greeter";
/// The pause between two calls.
const CALL_INTERVAL: Duration = Duration::from_millis(100);

/// The answer names the client's node and the server's process.
enum Greeting {}

impl Conversation for Greeting {
    type Call = ();
    type Answer = String;
    const NAME: &'static str = "greeting";
    const NUMBER: u8 = 250;
    const VERSION: u8 = 1;
}

/// Runs the server or the client until the supervisor orders a stop.
pub(crate) fn run(part: &str, mut given: Given) -> Result<(), Error> {
    let invalid = || Error::Setting("part".into(), part.into());
    let event_loop = runtime::event_loop().map_err(|_| invalid())?;
    match part {
        "greeter" => {
            let door = given.channel("door")?;
            let _other_grants = given.descriptors_named("");
            let supervisor = given.finish()?;
            supervisor.ready("greets")?;
            let greeter = Rc::new(Greeter {
                started_ms: runtime::since_boot_ms(),
            });
            let serves = runtime::serve::<Greeting, _>(door, supervisor, greeter);
            LocalSet::new().block_on(&event_loop, serves)
        }
        "caller" => {
            let bus = given.channel("bus")?;
            let supervisor = given.finish()?;
            supervisor.ready("calls")?;
            LocalSet::new().block_on(&event_loop, async {
                let bus = Bus::new(bus).map_err(|_| invalid())?;
                tokio::select! {
                    stopped = runtime::supervise(&supervisor, || true) => stopped,
                    never = call_forever(Link::new(bus, GREETER)) => match never {},
                }
            })
        }
        _ => Err(invalid()),
    }
}

struct Greeter {
    /// Distinguishes a process from its successor.
    started_ms: u64,
}

impl Serve<Greeting> for Greeter {
    type Session = Origin;

    fn connected(&self, accept: Accept) -> Origin {
        accept.origin
    }

    async fn answer(&self, origin: &Origin, (): (), _: Vec<OwnedFd>) -> (String, Vec<OwnedFd>) {
        let place = match origin {
            Origin::Here => "here".to_owned(),
            Origin::Member { name, .. } => format!("on {name}"),
            Origin::Stranger { key } => format!("not a member, {key}"),
        };
        (format!("{}: you are {place}", self.started_ms), Vec::new())
    }
}

/// Calls the server forever, and logs each answer that differs from the last.
async fn call_forever(greeter: Link<Greeting>) -> ! {
    let mut last = None;
    loop {
        let result = match greeter.call(&()).await {
            Ok((greeting, _)) => format!("greeted by {greeting}"),
            Err(error) => format!("not greeted: {error}"),
        };
        if last.as_ref() != Some(&result) {
            runtime::info!("{result}");
            last = Some(result);
        }
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}
