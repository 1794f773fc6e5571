//! Connects an ssh session of a context with its `installer` job, and copies their packets unread.
//!
//! [`TUNNEL`] is not among the commands, so the web console cannot send it.

use crate::console::Console;
use crate::report::CommandError;
use protocol::apps::{Request, TUNNEL};
use protocol::inspect::InspectCall;
use protocol::roles::Role;
use runtime::AsyncChannel;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The sessions that wait for their job, by their random numbers.
#[derive(Default)]
pub(crate) struct Tunnels(RefCell<BTreeMap<u64, oneshot::Sender<AsyncChannel>>>);

impl Tunnels {
    /// Hands the connection of a job to its session.
    pub(crate) fn attach(&self, number: &str, job: &AsyncChannel) -> Option<()> {
        let session = self.0.borrow_mut().remove(&number.parse().ok()?)?;
        session.send(job.clone()).ok()
    }
}

/// Starts a job for an administrator, and returns its connection.
pub(crate) async fn start_job(
    console: &Console,
    caller: String,
    role: Role,
) -> Result<AsyncChannel, CommandError> {
    if role != Role::Admin {
        console.audit_denial(&caller, &[TUNNEL.into()]);
        return Err(CommandError::Failed(format!(
            "this command requires the admin role; this key has the {} role",
            role.as_str()
        )));
    }
    let (number, (session, job)) = (runtime::random_u64(), oneshot::channel());
    console.tunnels.0.borrow_mut().insert(number, session);
    let start = async {
        let request = Request::Tunnel { number, caller };
        console.call_init(InspectCall::StartApps(request)).await?;
        let job = tokio::time::timeout(START_TIMEOUT, job).await;
        let why = "the node has not started the command; see `trousseau logs`";
        job.ok()
            .and_then(Result::ok)
            .ok_or(CommandError::Failed(why.into()))
    };
    let job = start.await;
    console.tunnels.0.borrow_mut().remove(&number);
    job
}

/// Copies in both directions, until one end hangs up.
pub(crate) async fn relay(session: &AsyncChannel, job: &AsyncChannel) {
    let copy = async |from: &AsyncChannel, to: &AsyncChannel| {
        while let Ok(Some(packet)) = from.receive().await
            && to.send(&packet.bytes, &[]).await.is_ok()
        {}
    };
    tokio::select! {
        () = copy(session, job) => {}
        () = copy(job, session) => {}
    }
}
