//! One run of the application: a volume service, and a program that reads the whole volume and
//! then writes, discards, flushes and reads until the service exits.

use super::device::{Device, REQUEST_PAGES_MAX};
use super::ledger::{CHUNK_PAGES, PAGES, Tenure};
use super::{Application, VOLUME_SERVICE};
use crate::event;
use crate::node::Node;
use crate::process::{Grants, Process};
use crate::random::{self, chance, index, number};
use crate::services::main_of;
use crate::world::{fail, now};
use protocol::applications::{VOLUME_STEP_BYTES, VolumeSettings};
use protocol::start::{ProcessMessage, Start, SupervisorMessage};
use protocol::wire;
use runtime::AsyncChannel;
use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::os::fd::AsFd;
use std::rc::Rc;

type Exit = Result<(), volume::Error>;

pub(super) struct Writer {
    /// The volume service.
    pub(super) process: Rc<Process>,
    application: &'static Application,
    device: Device,
    /// The supervisor's end of the service's start channel.
    start_channel: AsyncChannel,
    /// Set when the volume is open.
    epoch: OnceCell<u64>,
    /// Set when the program has read the whole volume.
    tenure: OnceCell<Rc<Tenure>>,
    is_stopping: Cell<bool>,
}

impl Writer {
    pub(super) fn start(application: &'static Application, node: &'static Node) -> Rc<Self> {
        event!("a writer starts on {node}");
        let settings = VolumeSettings {
            spec: application.spec,
            is_trial: !application.is_committed.get(),
            bytes: VOLUME_STEP_BYTES,
            owner: 0,
        };
        let (device, fuse) = Device::new();
        let (fuse, exit) = (Cell::new(Some(fuse)), Rc::new(OnceCell::new()));
        let result = exit.clone();
        let main = main_of(move |grants: Grants| {
            let (fuse, result) = (fuse.take().expect("one start"), result.clone());
            async move {
                let fuse = AsyncChannel::new(fuse).expect("registering a socket");
                let records = application.checkpoint_records;
                let served = volume::serve(grants.bus, fuse, settings, records, &grants.supervisor);
                let _ = result.set(served.await);
                // This service may exit without a disk fault.
                node.uninstall(VOLUME_SERVICE);
                Ok(())
            }
        });
        let process = node.spawn(VOLUME_SERVICE, main);
        let start_channel = process.start_channel.as_fd().try_clone_to_owned();
        let start_channel = start_channel.and_then(|socket| AsyncChannel::new(socket.into()));
        let writer = Rc::new(Self {
            process,
            application,
            device,
            start_channel: start_channel.expect("registering a start channel"),
            epoch: OnceCell::new(),
            tenure: OnceCell::new(),
            is_stopping: Cell::new(false),
        });
        tokio::task::spawn_local(writer.clone().run(exit));
        writer
    }

    pub(super) fn is_open(&self) -> bool {
        self.tenure.get().is_some()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Stops the program, and then the volume service.
    pub(super) fn stop(&self) {
        self.is_stopping.set(true);
        if !self.is_open() {
            self.process.kill();
        }
    }

    async fn run(self: Rc<Self>, exit: Rc<OnceCell<Exit>>) {
        let (node, ledger) = (self.process.node, &self.application.ledger);
        let epoch_before = ledger.newest_epoch();
        tokio::select! {
            biased;
            () = self.process.wait_for_death() => {}
            () = self.run_program() => self.process.wait_for_death().await,
        }
        let Some(exit) = exit.get() else {
            return;
        };
        event!("the volume service on {node} exits: {exit:?}");
        // A writer that has been replaced may miss records that its successor has deleted.
        let is_replaced = ledger.newest_epoch() > *self.epoch.get().unwrap_or(&epoch_before);
        match (exit, self.tenure.get()) {
            (Ok(()), Some(tenure)) if self.is_stopping() => tenure.confirm_until(now()),
            (Err(volume::Error::Fenced | volume::Error::Store(_)), _) => {}
            (Err(volume::Error::Damaged(_)), None) if is_replaced => {}
            _ => fail("the volume is intact", format_args!("{node}: {exit:?}")),
        }
    }

    async fn run_program(&self) {
        let ledger = &self.application.ledger;
        let epoch = self.wait_for_epoch().await;
        let _ = self.epoch.set(epoch);
        event!(
            "{} has opened the volume in epoch {epoch}",
            self.process.node
        );
        ledger.record_opening(epoch);
        let mut found = Vec::new();
        for pages in requests(0..PAGES) {
            found.extend(self.device.read(pages).await);
        }
        let tenure = ledger.begin_tenure(epoch, found);
        let tenure = self.tenure.get_or_init(|| tenure);
        while !self.is_stopping() {
            self.step(tenure).await;
            random::sleep(if chance(60) { 0..=10 } else { 10..=500 }).await;
        }
        let stop = wire::encode::<Start>(&SupervisorMessage::Stop).expect("a short message");
        let _ = self.start_channel.send(&stop, &[]).await;
    }

    async fn wait_for_epoch(&self) -> u64 {
        while let Ok(Some(packet)) = self.start_channel.receive().await {
            let message = wire::decode::<Start, ProcessMessage>(&packet.bytes);
            if let Ok(ProcessMessage::Ready { about }) = message {
                let epoch = about.trim_start_matches("in epoch ").parse();
                return epoch.expect("an epoch");
            }
        }
        std::future::pending().await
    }

    async fn step(&self, tenure: &Tenure) {
        let ledger = &self.application.ledger;
        let start = index(PAGES);
        let most = if chance(70) { 2 } else { REQUEST_PAGES_MAX };
        let some = start..PAGES.min(start + 1 + index(most));
        let chunk = start - start % CHUNK_PAGES;
        let chunk = chunk..chunk + CHUNK_PAGES;
        match number(1..=100) {
            1..=45 => self.write(tenure, some, ledger.new_value()).await,
            46..=50 => self.write(tenure, chunk, ledger.new_value()).await,
            51..=53 => self.write(tenure, some, 0).await,
            54 => self.write(tenure, chunk, 0).await,
            55..=70 => {
                let found = self.device.read(some.clone()).await;
                tenure.check_read(some, &found);
            }
            _ => {
                let started = now();
                self.device.flush().await;
                tenure.record_flush(started);
            }
        }
    }

    async fn write(&self, tenure: &Tenure, pages: Range<usize>, value: u64) {
        for pages in requests(pages) {
            let write = self.device.write(pages.clone(), value);
            tenure.record_write(pages, value, write).await;
        }
    }
}

/// Splits a range of pages into requests.
fn requests(pages: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let end = pages.end;
    let starts = pages.step_by(REQUEST_PAGES_MAX);
    starts.map(move |start| start..end.min(start + REQUEST_PAGES_MAX))
}
