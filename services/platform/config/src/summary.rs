//! The summary on an appliance's screen: name, addresses, cluster state and version. The
//! `console` service sends the state of the cluster.

use devices::Screen;
use protocol::inspect::ClusterSummary;
use std::time::{Duration, Instant};
use system_service::Init;

/// The interval between two updates of the screen.
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while the node starts, or the owner waits for the node's admission.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// An older state is not shown.
const AGE_MAX: Duration = Duration::from_secs(90);

/// The screen of a running node.
pub(crate) struct Summary {
    screen: Option<Screen>,
    /// When the screen is next drawn.
    due: Instant,
    /// When `cluster` has arrived.
    received: Instant,
    pub(crate) cluster: Option<ClusterSummary>,
}

impl Summary {
    /// The screen shows the log until the node is ready.
    pub(crate) fn open(is_appliance: bool) -> Self {
        Self {
            screen: is_appliance.then(Screen::open).flatten(),
            received: Instant::now(),
            due: Instant::now(),
            cluster: None,
        }
    }

    pub(crate) fn has_screen(&self) -> bool {
        self.screen.is_some()
    }

    /// Stores a new state. Returns the time until the next one is needed; `None`: never.
    /// `is_awaited`: setup needs the state.
    pub(crate) fn receive(
        &mut self,
        cluster: Option<ClusterSummary>,
        is_ready: bool,
        is_awaited: bool,
    ) -> Option<Duration> {
        if cluster.is_some() {
            (self.cluster, self.received, self.due) = (cluster, Instant::now(), Instant::now());
        }
        let interval = if is_awaited { SHORT_INTERVAL } else { INTERVAL };
        (is_awaited || self.screen.is_some()).then(|| match self.cluster {
            _ if !is_ready => SHORT_INTERVAL,
            None => Duration::ZERO,
            Some(_) => interval.saturating_sub(self.received.elapsed()),
        })
    }

    /// Updates the screen if that is due.
    pub(crate) fn update(&mut self, init: &Init) {
        let board = &init.board;
        let is_hidden = board.is_stopping || board.disks.iter().any(|disks| disks.needs_screen);
        if is_hidden || !board.is_ready || Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + INTERVAL;
        self.cluster.take_if(|_| self.received.elapsed() > AGE_MAX);
        let Some(screen) = &mut self.screen else {
            return;
        };
        let mut page = vec![
            concat!("Trousseau ", env!("CARGO_PKG_VERSION")).to_owned(),
            String::new(),
            format!("Name      {}", board.node.name),
            format!("Zone      {}", board.node.zone),
        ];
        let addresses = init.addresses();
        page.extend(addresses.iter().map(|ip| format!("Address   {ip}")));
        page.extend(
            addresses
                .is_empty()
                .then(|| "Address   none; check the cable".into()),
        );
        let cluster = self.cluster.as_ref().map(|one| one.description.as_str());
        let cluster = cluster.unwrap_or("The state of the cluster is not known yet.");
        let keys = "Alt-F1 shows the log, and Alt-F2 this page. The power button shuts down.";
        page.extend(["", cluster, "", keys].map(str::to_owned));
        screen.show(&page, None);
    }
}
