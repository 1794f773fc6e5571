//! The leader's side of a transfer.
//!
//! openraft makes attempts until one succeeds, each with a new [`View`]. The plan outlives them. An
//! attempt completes the plan, and then compares the keys that have changed since earlier views. The
//! receiver then has exactly the rows of the last view.

use super::changed_keys::ChangedKeys;
use super::message::{Request, Verdict};
use super::plan::Plan;
use crate::encoding::{decode, encode_to_vec};
use crate::overlay::all_keys;
use crate::snapshot::View;
use crate::types::{SnapshotMeta, Types, Vote};
use crate::window::{self, Window};
use crate::{Error, PeerLinks};
use openraft::raft::SnapshotResponse;
use protocol::peers::{Chunk, PeersAnswer, PeersCall, SnapshotPart};
use protocol::release;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The timeout for the first message. It is short, because the receiver is often offline.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a part with rows or hashes.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the installation.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Why an attempt has ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Interruption {
    #[error(transparent)]
    Local(#[from] Error),
    #[error("{0}")]
    Remote(String),
    /// The next attempt can follow at once.
    #[error("the transfer continues with a newer view")]
    NeedsNewView,
}

/// The state of a transfer between attempts.
pub(crate) struct Transfer {
    id: u64,
    steps: u32,
    plan: Plan,
    changed: Rc<RefCell<ChangedKeys>>,
    window: Window,
}

/// One attempt to send a snapshot.
pub(crate) struct Attempt<'a> {
    pub(crate) peer_links: &'a Rc<PeerLinks>,
    pub(crate) shard: u16,
    pub(crate) target: u64,
    pub(crate) name: &'a str,
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
}

impl Attempt<'_> {
    /// Begins or continues `transfer`, and installs the snapshot.
    pub(crate) async fn run(
        &self,
        view: View,
        transfer: &mut Option<Transfer>,
    ) -> Result<SnapshotResponse<Types>, Interruption> {
        let (id, parts) = match self.supports_differences() {
            true => self.send_differences(view, transfer).await?,
            false => self.send_all_rows(view).await?,
        };
        let (vote, meta) = (encode_to_vec(&self.vote)?, encode_to_vec(&self.meta)?);
        self.ask(
            id,
            SnapshotPart::Install { parts, vote, meta },
            INSTALL_TIMEOUT,
        )
        .await
    }

    fn supports_differences(&self) -> bool {
        self.peer_links.release_of(self.target) >= release::V0_4
    }

    /// Returns the ID of the transfer and the number of its parts.
    async fn send_differences(
        &self,
        view: View,
        slot: &mut Option<Transfer>,
    ) -> Result<(u64, u32), Interruption> {
        let Some(transfer) = slot else {
            *slot = Some(self.begin(&view).await?);
            // This view is older than the record of changed keys.
            return Err(Interruption::NeedsNewView);
        };
        let mut view_index = self.meta.last_log_id.map(|last| last.index);
        // Even an empty plan takes a step, to learn whether the receiver still knows the transfer.
        while self.step(&view, transfer).await? {
            if let Some(index) = view_index.take_if(|_| transfer.plan.is_done()) {
                transfer
                    .plan
                    .add(transfer.changed.borrow_mut().take_up_to(index));
            }
            if transfer.plan.is_done() {
                return Ok((transfer.id, transfer.steps));
            }
            if view.is_expired() {
                return Err(Interruption::NeedsNewView);
            }
        }
        *slot = None;
        Err(Interruption::Remote(
            "the receiver has ended the transfer".into(),
        ))
    }

    async fn begin(&self, view: &View) -> Result<Transfer, Interruption> {
        let begin = Request::Begin {
            vote: self.vote,
            committed: view.shard.applied_index(),
        };
        let part = SnapshotPart::Sync(encode_to_vec(&begin)?);
        let id = self.ask(runtime::random_u64(), part, BEGIN_TIMEOUT).await?;
        let mut plan = Plan::default();
        plan.add(vec![all_keys()]);
        Ok(Transfer {
            id,
            steps: 0,
            plan,
            changed: view.shard.track_changes(),
            window: Window::default(),
        })
    }

    /// Returns false if the transfer must begin again.
    async fn step(&self, view: &View, transfer: &mut Transfer) -> Result<bool, Interruption> {
        // The rest of the message is for the last row.
        let bytes_max = transfer
            .window
            .bytes()
            .min(self.peer_links.payload_bytes_max() / 4);
        let mut step = transfer
            .plan
            .next_step(view, transfer.id, bytes_max)
            .await?;
        let part = SnapshotPart::Sync(encode_to_vec(&Request::Step {
            number: transfer.steps,
            committed: view.shard.applied_index(),
            bytes_left: transfer.plan.bytes_left(),
            items: std::mem::take(&mut step.items),
        })?);
        transfer.steps += 1;
        let call = self.ask(transfer.id, part, PART_TIMEOUT);
        let verdicts: Option<Vec<Verdict>> =
            transfer.window.measure(step.message_bytes, call).await?;
        Ok(verdicts.is_some_and(|verdicts| transfer.plan.complete(step, &verdicts)))
    }

    /// Like [`Self::send_differences`], for a node before release 0.4.
    async fn send_all_rows(&self, mut view: View) -> Result<(u64, u32), Interruption> {
        let id = runtime::random_u64();
        let part_bytes = self.peer_links.payload_bytes_max().min(window::BYTES_MAX);
        self.send(id, SnapshotPart::Begin, PART_TIMEOUT).await?;
        let (mut number, mut next) = (0, view.chunk().await?);
        while next.is_some() {
            // Gossip may report the release of a node later than that node responds here.
            if self.supports_differences() {
                return Err(Interruption::NeedsNewView);
            }
            let (mut chunks, mut bytes) = (Vec::new(), 0);
            while let Some(chunk) =
                next.take_if(|chunk| bytes == 0 || bytes + chunk.len() <= part_bytes)
            {
                bytes += chunk.len();
                chunks.push(Chunk(chunk));
                next = view.chunk().await?;
            }
            self.send(id, SnapshotPart::Rows { number, chunks }, PART_TIMEOUT)
                .await?;
            number += 1;
        }
        Ok((id, number))
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        transfer: u64,
        part: SnapshotPart,
        timeout: Duration,
    ) -> Result<T, Interruption> {
        let response = self.send(transfer, part, timeout).await?;
        decode(&response, "response from another node")
            .map_err(|error| Interruption::Remote(error.to_string()))
    }

    async fn send(
        &self,
        transfer: u64,
        part: SnapshotPart,
        timeout: Duration,
    ) -> Result<Vec<u8>, Interruption> {
        let call = PeersCall::Snapshot {
            shard: self.shard,
            transfer,
            part,
        };
        let name = self.peer_links.name(self.target, self.name);
        match self.peer_links.call(&name, &call, timeout).await {
            Ok(PeersAnswer::Done) => Ok(Vec::new()),
            Ok(PeersAnswer::Raft(response)) => Ok(response),
            Ok(other) => Err(Interruption::Remote(crate::network::describe_unexpected(
                &other,
            ))),
            Err(error) => Err(Interruption::Remote(error.to_string())),
        }
    }
}
