//! The job at the node's end of a [tunnel](ssh_tunnel). It does for an administrator's command line
//! what the owner's does in the data directory.

pub(crate) mod application;
pub(crate) mod client;
mod command;

use crate::running_application::{find, installed};
use crate::stored_services::StoredServices;
use crate::{Result, old_stores};
use application::Terminals;
use node_client::running_node::query;
use node_client::{context, control, local_s3};
use protocol::apps::TUNNEL;
use protocol::channel::ReceiveBuffer;
use rustix::net::{RecvFlags, SendFlags};
use ssh_tunnel::{Stream, Target, Tunnel};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, RwLock};

struct Node {
    data: PathBuf,
    caller: String,
    terminals: Terminals,
    s3_url: OnceLock<Result<String, String>>,
    /// Each command of `apps` holds a read lock.
    commands: RwLock<()>,
}

/// Serves each stream in a thread, until the client has left.
pub(crate) fn serve(data: &Path, number: u64, caller: &str, terminals: Terminals) -> Result<()> {
    let attach = control::command(&[TUNNEL, &number.to_string()], false, None);
    let channel = Arc::new(control::send(data, attach)?);
    control::act_for(caller);
    let node = Arc::new(Node {
        data: data.into(),
        caller: caller.into(),
        terminals,
        s3_url: OnceLock::new(),
        commands: RwLock::default(),
    });
    let (sender, mut buffer) = (channel.clone(), ReceiveBuffer::new());
    let tunnel = Tunnel::new(move |packet| Ok(sender.send(packet, &[], SendFlags::empty())?));
    while let Ok(Some((packet, _))) = channel.receive_into(&mut buffer, RecvFlags::empty())
        && let Ok(opened) = tunnel.receive(packet)
    {
        if let Some(stream) = opened.map(Arc::new) {
            let node = node.clone();
            let serve = move || {
                if let Err(why) = node.serve(&stream) {
                    stream.refuse(&why.to_string());
                }
                stream.close();
            };
            // A failure closes the stream.
            let _ = std::thread::Builder::new().spawn(serve);
        }
    }
    tunnel.fail("the client has left".into());
    // A version on trial is still accepted or rolled back. Everything else ends with this process.
    drop(node.commands.write());
    Ok(())
}

impl Node {
    fn serve(&self, stream: &Arc<Stream>) -> Result<()> {
        let data = &*self.data;
        let served = match stream.receive()?.0 {
            Target::Backup => {
                query(data, &["note", "open", "store"])?;
                context::serve_backup(stream, &control::connect_for_backup(data)?)
            }
            Target::S3 => {
                let find = || local_s3::endpoint(&local_s3::describe_node(data)?);
                context::serve_s3(stream, &self.s3_url.get_or_init(find).clone()?)
            }
            Target::Command => {
                let _running = self.commands.read();
                return command::serve(stream, data, &self.caller);
            }
            Target::Application => return application::serve(stream, data, &self.terminals),
            Target::Definition(name) => match find(data, &name) {
                Err(crate::Error::NotInstalled(_)) => stream.send(&(), &[]),
                found => stream.send(&found?, &[]),
            },
            Target::Definitions => stream.send(&installed(data)?, &[]),
            Target::Manifests => stream.send(&StoredServices::fetch(data)?, &[]),
            Target::ImportLock => {
                let _lock = old_stores::lock_import(data)?;
                stream.send(&(), &[])?;
                io::copy(&mut &**stream, &mut io::sink()).map(drop)
            }
            Target::OldStores(addresses) => stream.send(&old_stores::allow(data, &addresses)?, &[]),
        };
        Ok(served?)
    }
}
