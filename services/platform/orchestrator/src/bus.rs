//! The orchestrator's calls to the bus: it requests the descriptors for starting a service, and
//! reports the nodes on which placed services run.

use crate::Error;
use protocol::Channel;
use protocol::bus::{BusError, Supply, SupplyAnswer, SupplyCall};
use protocol::channel::ReceiveBuffer;
use protocol::wire::Numbered;
use rustix::net::{RecvFlags, SendFlags};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A blocking client of the bus, with one call at a time. It may block because the bus has a lower
/// rank and answers without calling anyone.
pub(crate) struct BusClient {
    channel: Channel,
    next_id: u32,
    buffer: ReceiveBuffer,
}

impl BusClient {
    pub(crate) fn new(channel: Channel) -> Self {
        Self {
            channel,
            next_id: 0,
            buffer: ReceiveBuffer::new(),
        }
    }

    /// Creates the descriptors that the bus grants to `service`, for one start, each with its grant
    /// name.
    pub(crate) fn create_grants(
        &mut self,
        service: &str,
    ) -> Result<Result<Vec<(String, OwnedFd)>, BusError>, Error> {
        let call = SupplyCall::Pack {
            service: service.into(),
        };
        let (answer, descriptors) = self.call(call)?;
        Ok(match answer {
            Ok(SupplyAnswer::Packed(names)) if names.len() == descriptors.len() => {
                Ok(names.into_iter().zip(descriptors).collect())
            }
            Ok(_) => Err(BusError::Unknown),
            Err(error) => Err(error),
        })
    }

    /// Reports the nodes of each placed service that does not run on this node, so that the bus can
    /// connect clients to it there.
    pub(crate) fn report_remote_services(
        &mut self,
        services: &[(String, Vec<String>)],
    ) -> Result<(), Error> {
        let services = services.to_vec();
        match self.call(SupplyCall::Elsewhere { services })?.0 {
            Ok(SupplyAnswer::Updated) => {}
            other => {
                runtime::error!("the bus rejected the service placement: {other:?}");
            }
        }
        Ok(())
    }

    fn call(
        &mut self,
        body: SupplyCall,
    ) -> Result<(Result<SupplyAnswer, BusError>, Vec<OwnedFd>), Error> {
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        let exited = |_| Error::BusExited;
        let call = Numbered { id, body };
        self.channel
            .send_message::<Supply>(&call, &[], SendFlags::empty())
            .map_err(exited)?;
        let answer = self
            .channel
            .receive_message::<Supply, Numbered<_>>(&mut self.buffer, RecvFlags::empty())
            .map_err(exited)?;
        let (Numbered { body, .. }, descriptors) = answer.ok_or(Error::BusExited)?;
        Ok((body, descriptors))
    }
}

impl AsFd for BusClient {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.as_fd()
    }
}
