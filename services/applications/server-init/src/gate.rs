//! Makes clients wait until the program is ready, while the door already serves the operator.

use protocol::Conversation;
use protocol::bus::Accept;
use runtime::Serve;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use tokio::sync::watch;

/// Delays the calls to a service until [`Gate::open`].
pub(crate) struct Gate<S> {
    service: Rc<S>,
    is_open: watch::Sender<bool>,
}

impl<S> Gate<S> {
    pub(crate) fn new(service: Rc<S>) -> Rc<Self> {
        let is_open = watch::Sender::new(false);
        Rc::new(Self { service, is_open })
    }

    pub(crate) fn open(&self) {
        self.is_open.send_replace(true);
    }
}

impl<C: Conversation, S: Serve<C>> Serve<C> for Gate<S> {
    type Session = S::Session;

    fn connected(&self, accept: Accept) -> S::Session {
        self.service.connected(accept)
    }

    async fn answer(
        &self,
        session: &S::Session,
        call: C::Call,
        descriptors: Vec<OwnedFd>,
    ) -> (C::Answer, Vec<OwnedFd>) {
        let _ = self.is_open.subscribe().wait_for(|is_open| *is_open).await;
        self.service.answer(session, call, descriptors).await
    }

    fn disconnected(&self, session: &S::Session) {
        self.service.disconnected(session);
    }
}
