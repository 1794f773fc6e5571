//! Relays calls of the serving threads to the bus.
//!
//! A process has one channel to the bus, and threads that shared it could receive each other's
//! replies. So only the main thread uses it. Each serving thread has one end of a socket pair and
//! calls the bus through it. This module forwards the calls, and returns the replies with their
//! descriptors. That happens once per connection to a service, never per request.

use crate::Error;
use protocol::bus::{BusError, Connect, ConnectCall};
use protocol::wire::Numbered;
use protocol::{Channel, wire};
use runtime::{AsyncChannel, CallError, Client};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use tokio::sync::mpsc;

/// Forwards the calls that arrive on `threads` until the bus disconnects.
pub(crate) async fn relay(bus: Channel, threads: Vec<Channel>) -> Error {
    match begin(bus, threads) {
        Ok(mut gone) => match gone.recv().await {
            Some(()) => Error::BusGone,
            // All threads have ended, so nobody needs the bus.
            None => std::future::pending().await,
        },
        Err(error) => Error::System("bus channel", error),
    }
}

fn begin(bus: Channel, threads: Vec<Channel>) -> io::Result<mpsc::Receiver<()>> {
    let bus = Client::<Connect>::new(bus)?;
    let (bus_gone, gone) = mpsc::channel(1);
    for thread in threads {
        let thread = AsyncChannel::new(thread)?;
        tokio::task::spawn_local(forward_calls(thread, bus.clone(), bus_gone.clone()));
    }
    Ok(gone)
}

async fn forward_calls(thread: AsyncChannel, bus: Client<Connect>, bus_gone: mpsc::Sender<()>) {
    while let Ok(Some(packet)) = thread.receive().await {
        let Ok(Numbered { id, body }) =
            wire::decode::<Connect, Numbered<ConnectCall>>(&packet.bytes)
        else {
            return; // A bug in this process; the thread sees its channel end.
        };
        let (thread, bus, bus_gone) = (thread.clone(), bus.clone(), bus_gone.clone());
        // Spawn a task per call, because the bus may wait for one service while another is
        // reachable.
        tokio::task::spawn_local(async move {
            let (body, descriptors) = match bus.call(&body, &[]).await {
                Ok(response) => response,
                Err(error) => {
                    if matches!(error, CallError::NotSent | CallError::Lost) {
                        let _ = bus_gone.try_send(());
                    }
                    (Err(BusError::Unavailable), Vec::new())
                }
            };
            let lent: Vec<BorrowedFd<'_>> = descriptors.iter().map(AsFd::as_fd).collect();
            if let Ok(bytes) = wire::encode::<Connect>(&Numbered { id, body }) {
                let _ = thread.send(&bytes, &lent).await;
            }
        });
    }
}
