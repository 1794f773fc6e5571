//! Cluster-wide singleton tasks (duties), such as sending alerts: see
//! [`protocol::metadata::Operation::TakeDuty`].
//!
//! The leader of shard 0 keeps their leases in memory. A new leader starts with none, and grants
//! each duty to the first process that asks. So for up to [`DUTY_MS`], two processes can hold the
//! same duty. Use duties only for work that is safe to repeat.
//!
//! The leader copies each changed note to the vault, where a later leader finds it. That copy is
//! outdated after a failed write, or after a leader of release 0.3. So if the holder is not the
//! first to ask a new leader, it gets its duty back, and its note prevails.

use super::node_space::NodeSpace;
use crate::error::refused;
use crate::proposer::{Failure, Proposer};
use protocol::metadata::request::{self, ListVault};
use protocol::metadata::{Change, DUTY_MS, Operation, Reply, Request, VaultEntry, VaultSecret};
use protocol::release;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The maximum number of duties. This is ample: each node has at most 16 webhooks, and most nodes
/// share the same ones.
const DUTIES_MAX: usize = 256;
/// The prefix of a note's vault entry, which is followed by the duty's name. Backups of all releases
/// omit the entries below `backup/`, so a restored cluster inherits no note.
const NOTE_PREFIX: &str = "backup/duties/";
/// How long a renewal waits until its note is stored. It must not cost the holder its lease.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a note outlasts its duty's last lease. Each node has its own receivers, so the leader
/// cannot tell a removed receiver from one whose node is offline.
const NOTE_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// The interval between two searches for expired notes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// Grants duty leases while this node leads shard 0.
pub(crate) struct Duties {
    proposer: Rc<Proposer>,
    leases: RefCell<LeaseTable>,
}

#[derive(Default)]
struct LeaseTable {
    /// The current leadership term.
    term: u64,
    held: BTreeMap<String, Lease>,
    /// The first search for expired notes in this term. The leases of earlier terms are unknown.
    first_search_at: Option<Instant>,
}

struct Lease {
    holder: u64,
    until: Instant,
    note: String,
    /// Until then, a process with a note from an earlier term may take the lease back.
    provisional_until: Instant,
}

impl Duties {
    pub(crate) fn new(proposer: Rc<Proposer>) -> Self {
        Self {
            proposer,
            leases: RefCell::default(),
        }
    }

    /// Confirms that this node leads shard 0, and forgets the duties of an earlier term.
    async fn confirm_leadership(&self) -> Result<(), Failure> {
        let registry = self.proposer.registry();
        self.proposer.read(registry).await?;
        let mut leases = self.leases.borrow_mut();
        if leases.term != registry.term() {
            *leases = LeaseTable {
                term: registry.term(),
                ..LeaseTable::default()
            };
        }
        Ok(())
    }

    /// See [`protocol::metadata::Operation::TakeDuty`]. Without `has_space`, the note stays in
    /// memory until a later renewal.
    pub(crate) async fn take(
        &self,
        duty: String,
        holder: u64,
        note: String,
        has_space: bool,
    ) -> Result<Reply, Failure> {
        self.confirm_leadership().await?;
        let name = format!("{NOTE_PREFIX}{duty}");
        let read = Operation::VaultEntry { name: name.clone() };
        let found = metadata_state::read(self.proposer.registry().rows(), &read)?;
        let entry = unpack::<request::VaultEntry>(found)?;
        let (revision, stored) = entry
            .map(|one| (one.revision, one.value))
            .unwrap_or_default();
        let stored = String::from_utf8(stored).unwrap_or_default();
        let now = Instant::now();
        let reply = self
            .leases
            .borrow_mut()
            .take(duty, holder, note, &stored, now);
        if let Reply::Duty { held: true, note } = &reply
            && *note != stored
            && has_space
            && self.proposer.all_support(release::V0_2)
        {
            // Alerts must go out even if nothing can be written. The next renewal tries again.
            let _ = timeout(STORE_TIMEOUT, Box::pin(self.store(name, revision, note))).await;
        }
        Ok(reply)
    }

    /// Replaces this revision of a note's entry; 0 creates it.
    async fn store(&self, name: String, revision: u64, note: &str) -> Result<Reply, Failure> {
        if revision == 0 && self.list_notes().await?.len() >= DUTIES_MAX {
            return Err(refused("too many duties").into());
        }
        let change = Change::PutVaultEntry(VaultEntry {
            name,
            revision,
            value: note.into(),
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        });
        let registry = self.proposer.registry();
        self.proposer.propose_locally(registry, change).await
    }

    /// Deletes expired notes while this node leads shard 0, until the service ends.
    pub(crate) async fn run(&self, space: &NodeSpace) {
        loop {
            self.proposer.tick(EXPIRY_INTERVAL).await;
            if self.proposer.registry().is_leader() && space.can_commit_to_registry() {
                // After a failure, the next search finds the same notes.
                let _ = Box::pin(self.delete_expired_notes(Instant::now())).await;
            }
        }
    }

    /// Deletes the notes of duties that have had no holder for [`NOTE_RETENTION`]. If a holder
    /// returns meanwhile, its next renewal stores the note again.
    pub(crate) async fn delete_expired_notes(&self, now: Instant) -> Result<(), Failure> {
        for (name, revision) in self.list_notes().await? {
            self.confirm_leadership().await?;
            let duty = name.trim_prefix(NOTE_PREFIX);
            let is_expired = self.leases.borrow_mut().expire_note(duty, now);
            if is_expired {
                let change = Change::DeleteVaultEntry { name, revision };
                let registry = self.proposer.registry();
                self.proposer.propose_locally(registry, change).await?;
            }
        }
        Ok(())
    }

    /// The names and revisions of the notes' entries.
    async fn list_notes(&self) -> Result<Vec<(String, u64)>, Failure> {
        let (mut notes, mut after) = (Vec::new(), None);
        loop {
            let list = Operation::ListVault {
                prefix: NOTE_PREFIX.into(),
                after,
                due_ms: None,
            };
            let rows = self.proposer.registry().rows();
            let page = rows.spawn_read(move |rows| metadata_state::read(rows, &list));
            let page = unpack::<ListVault>(page.await?)?;
            notes.extend(page.entries.into_iter().map(|one| (one.name, one.revision)));
            after = page.next;
            if after.is_none() {
                return Ok(notes);
            }
        }
    }

    /// See [`protocol::metadata::Operation::Duties`].
    pub(crate) async fn names(&self) -> Result<Reply, Failure> {
        self.confirm_leadership().await?;
        let now = Instant::now();
        let leases = self.leases.borrow();
        let held = leases.held.iter().filter(|(_, held)| held.until > now);
        Ok(Reply::Duties(held.map(|(name, _)| name.clone()).collect()))
    }
}

fn unpack<R: Request>(read: Option<metadata_state::Outcome>) -> Result<R::Reply, Failure> {
    let outcome = read.ok_or_else(|| refused("no such operation"))?;
    Ok(R::unpack(outcome?)?)
}

impl LeaseTable {
    /// Forgets the duty's note if it has expired, and returns whether it has.
    fn expire_note(&mut self, duty: &str, now: Instant) -> bool {
        let first_search_at = *self.first_search_at.get_or_insert(now);
        let lease = self.held.get(duty);
        let is_expired = lease.map_or(first_search_at, |held| held.until) + NOTE_RETENTION <= now;
        if is_expired {
            self.held.remove(duty);
        }
        is_expired
    }

    /// `stored` is the duty's note in the vault.
    fn take(
        &mut self,
        duty: String,
        holder: u64,
        note: String,
        stored: &str,
        now: Instant,
    ) -> Reply {
        if self.held.len() >= DUTIES_MAX && !self.held.contains_key(&duty) {
            self.held.retain(|_, held| held.until > now);
        }
        let current = self.held.get(&duty);
        let brings_note = !note.is_empty() && current.is_none_or(|held| held.holder != holder);
        let until = now + Duration::from_millis(DUTY_MS);
        let provisional_until = match brings_note {
            true => now,
            false => current.map_or(until, |held| held.provisional_until),
        };
        let is_granted = match current {
            Some(held) if brings_note && now < held.provisional_until => true,
            Some(held) => held.holder == holder || held.until <= now,
            None => self.held.len() < DUTIES_MAX,
        };
        if !is_granted {
            let (held, note) = (false, String::new());
            return Reply::Duty { held, note };
        }
        let note = match self.held.remove(&duty) {
            Some(previous) if note.is_empty() => previous.note,
            None if note.is_empty() => stored.into(),
            _ => note,
        };
        let held = Lease {
            holder,
            until,
            note: note.clone(),
            provisional_until,
        };
        self.held.insert(duty, held);
        Reply::Duty { held: true, note }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duty_is_exclusive_and_its_note_passes_to_the_next_holder() {
        let mut leases = LeaseTable::default();
        let now = Instant::now();
        let mut take = |holder, note: &str, after_ms| {
            let now = now + Duration::from_millis(after_ms);
            match leases.take("alerts".into(), holder, note.into(), "", now) {
                Reply::Duty { held, note } => (held, note),
                other => (false, format!("{other:?}")),
            }
        };
        assert_eq!(take(1, "", 0), (true, String::new()));
        assert_eq!(take(2, "", 1), (false, String::new()));
        assert_eq!(take(1, "told", DUTY_MS - 1), (true, "told".into()));
        // Each call renews the lease.
        assert_eq!(take(2, "", DUTY_MS + 1), (false, String::new()));
        assert_eq!(take(2, "", 2 * DUTY_MS), (true, "told".into()));
        assert_eq!(take(1, "", 2 * DUTY_MS + 1), (false, String::new()));
    }

    #[test]
    fn new_leader_keeps_notes_for_the_whole_retention() {
        let (mut leases, now) = (LeaseTable::default(), Instant::now());
        assert!(!leases.expire_note("removed", now));
        let later = now + NOTE_RETENTION;
        assert!(!leases.expire_note("removed", later - EXPIRY_INTERVAL));
        leases.take("kept".into(), 1, "sent".into(), "", now + EXPIRY_INTERVAL);
        assert!(leases.expire_note("removed", later));
        assert!(!leases.expire_note("kept", later));
    }

    #[test]
    fn holder_of_an_earlier_term_gets_its_duty_back_once() {
        let (mut leases, now) = (LeaseTable::default(), Instant::now());
        let mut is_granted = |holder, note: &str| {
            let reply = leases.take("alerts".into(), holder, note.into(), "outdated", now);
            matches!(reply, Reply::Duty { held: true, .. })
        };
        assert!(is_granted(1, "") && is_granted(1, "nothing told"));
        assert!(is_granted(2, "told"));
        assert!(!is_granted(1, "nothing told"));
    }
}
