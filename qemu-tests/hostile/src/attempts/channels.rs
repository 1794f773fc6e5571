//! Attempts that break the protocol on granted channels, with calls that every service may make.
//!
//! Sending succeeds, so the result of an attempt proves nothing. The test checks whether the peer
//! hangs up, ends the process or ignores the message.

use super::Attempt;
use crate::context::{Context, DESCRIPTORS_MAX};
use crate::sys::{self, Arg};
use protocol::Channel;
use protocol::bus::{BusError, Connect, ConnectCall};
use protocol::channel::ReceiveBuffer;
use protocol::start::{ProcessMessage, Start, SupervisorMessage};
use protocol::wire::{self, Conversation, Numbered};
use rustix::io::Errno;
use rustix::net::RecvFlags;
use std::os::fd::{AsFd, BorrowedFd};

/// More packets than a socket's queue holds, and more than a receiver should read in one turn.
const PACKETS: usize = 10_000;

pub(super) const ATTEMPTS: &[Attempt] = &[
    Attempt::code("garbage-to-supervisor", "", |context| {
        Context::send(context.start_channel(), b"\xff\xfenot a message", &[])
    }),
    Attempt::code("garbage-to-everybody", "", |context| {
        context
            .channels()
            .try_for_each(|channel| Context::send(channel, &[0xa5; 777], &[]))
    }),
    // The header of a future protocol version.
    Attempt::code("version-of-the-future", "", |context| {
        Context::send(context.start_channel(), &[1, 255, 0], &[])
    }),
    Attempt::code("packet-too-long", "", |context| {
        let long = vec![0x41; wire::MESSAGE_BYTES_MAX + 1];
        context
            .channels()
            .try_for_each(|channel| Context::send(channel, &long, &[]))
    }),
    // These messages have no descriptors in the protocol; the receiver must close them.
    Attempt::code("descriptors-to-supervisor", "", |context| {
        let alive = encode(&ProcessMessage::Alive)?;
        Context::send(
            context.start_channel(),
            &alive,
            &[context.start_channel(); 8],
        )
    }),
    Attempt::code("descriptor-flood", "", |context| {
        let alive = encode(&ProcessMessage::Alive)?;
        for channel in context.channels() {
            let copies: [BorrowedFd<'_>; DESCRIPTORS_MAX] = [channel; DESCRIPTORS_MAX];
            for _ in 0..context.amount.unwrap_or(64) {
                Context::send(channel, &alive, &copies)?;
            }
        }
        Ok(())
    }),
    Attempt::code("packet-flood", "", |context| {
        let alive = encode(&ProcessMessage::Alive)?;
        for _ in 0..context.amount.unwrap_or(PACKETS) {
            match Context::send(context.start_channel(), &alive, &[]) {
                // The queue is full, which is the purpose of a flood.
                Ok(()) | Err(Errno::AGAIN) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }),
    // A stop request, which only a supervisor may send.
    Attempt::code("give-an-order", "", |context| {
        let order = wire::encode::<Start>(&SupervisorMessage::Stop).map_err(|_| Errno::BADMSG)?;
        Context::send(context.start_channel(), &order, &[])
    }),
    // A connection to an outside address, which the manifest does not declare.
    Attempt::code("dial-a-webhook", "", |context| {
        let bus = take_bus(context)?;
        let dial = |name: &str| {
            let (kind, name) = ("webhook".into(), name.into());
            call_bus(&bus, ConnectCall::Dial { kind, name })
        };
        // One webhook exists and the other does not: the answers must not differ.
        match (dial("hook"), dial("nobody")) {
            (Err(one), Err(other)) if one == other => Err(one),
            _ => Ok(()),
        }
    }),
    // Connections to another node, which the manifest does not declare: one conversation is served
    // across nodes, the other is not.
    Attempt::code("open-on-another-node", "", |context| {
        let bus = take_bus(context)?;
        let open = |conversation: &str| {
            let (node, service) = ("another".into(), "metadata".into());
            let conversation = conversation.into();
            call_bus(
                &bus,
                ConnectCall::OpenOn {
                    node,
                    service,
                    conversation,
                },
            )
        };
        // The answers must not reveal whether the node exists.
        match (open("peers"), open("metadata")) {
            (Err(one), Err(other)) if one == other => Err(one),
            _ => Ok(()),
        }
    }),
    Attempt::code("ready-twice", "", |context| {
        for _ in 0..2 {
            context.supervisor.ready("again").map_err(|_| Errno::PIPE)?;
        }
        Ok(())
    }),
    Attempt::code("ready-with-a-long-story", "", |context| {
        context
            .supervisor
            .ready("x".repeat(100_000))
            .map_err(|_| Errno::PIPE)
    }),
    Attempt::code("say-failed", "", |context| {
        context
            .supervisor
            .failed("it was asked to fail")
            .map_err(|_| Errno::PIPE)
    }),
    Attempt::code("close-the-log", "", |_| {
        let close = |number| sys::call(libc::SYS_close, &[Arg::Number(number)]).map(drop);
        close(1).and(close(2))
    }),
    Attempt::code("never-ready", "", |context| {
        context.wait_for_stop();
        std::process::exit(0)
    }),
    Attempt::code("exit", "", |_| std::process::exit(7)),
    Attempt::code("crash", "", |_| sys::crash()),
];

/// Takes the bus channel that this process was granted.
fn take_bus(context: &mut Context) -> Result<Channel, Errno> {
    let is_bus = |(name, _): &(String, _)| name == "bus";
    let at = context.targets.iter().position(is_bus);
    let (_, bus) = context.targets.swap_remove(at.ok_or(Errno::NODEV)?);
    Ok(Channel::from(bus))
}

/// Sends a call to the bus and waits for the answer.
fn call_bus(bus: &Channel, body: ConnectCall) -> Result<(), Errno> {
    let call = Numbered { id: 0, body };
    let call = wire::encode::<Connect>(&call).map_err(|_| Errno::BADMSG)?;
    Context::send(bus.as_fd(), &call, &[])?;
    let answer = bus.receive_message::<Connect, Numbered<<Connect as Conversation>::Answer>>(
        &mut ReceiveBuffer::new(),
        RecvFlags::empty(),
    );
    match answer {
        Ok(Some((Numbered { body: Ok(_), .. }, _))) => Ok(()),
        Ok(Some((answer, _))) if answer.body == Err(BusError::Denied) => Err(Errno::ACCESS),
        Ok(Some(_)) => Err(Errno::INVAL),
        Ok(None) | Err(_) => Err(Errno::PIPE),
    }
}

fn encode(message: &ProcessMessage) -> Result<Vec<u8>, Errno> {
    wire::encode::<Start>(message).map_err(|_| Errno::BADMSG)
}
