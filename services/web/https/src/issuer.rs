//! Connects installed servers to the cluster's OpenID Connect provider.
//!
//! The handshake succeeds only for the issuer's host. The connection always goes to `pages`, which
//! serves nothing but the provider's endpoints to [`APPLICATION_ADDRESS`].

use crate::hand_over::Port;
use crate::passage::stream_pair;
use crate::{Shared, handshake};
use protocol::bus::Accept;
use protocol::certificates::{CertificatesAnswer, CertificatesCall};
use protocol::identity::APPLICATION_ADDRESS;
use protocol::issuer::{CONNECTIONS_MAX, Issuer, IssuerCall};
use runtime::Serve;
use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use tls_configs::Purpose;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

pub(crate) struct IssuerClients {
    pub(crate) shared: Rc<Shared>,
    /// See [`crate::Settings::issuer_host`].
    pub(crate) host: RefCell<Option<String>>,
}

impl Serve<Issuer> for IssuerClients {
    /// One permit for each handshake in progress.
    type Session = Arc<Semaphore>;

    fn connected(&self, _: Accept) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(CONNECTIONS_MAX))
    }

    async fn answer(
        &self,
        handshakes: &Arc<Semaphore>,
        call: IssuerCall,
        _: Vec<OwnedFd>,
    ) -> (Result<String, String>, Vec<OwnedFd>) {
        let host = self.host.borrow().clone();
        match (host, call) {
            (None, _) => (
                Err("this node does not serve console.url".into()),
                Vec::new(),
            ),
            (Some(host), IssuerCall::Authorities) => (self.authorities(host).await, Vec::new()),
            (Some(host), IssuerCall::Connect) => match self.connect(host, handshakes).await {
                Ok(socket) => (Ok(String::new()), vec![socket]),
                Err(error) => (Err(error.to_string()), Vec::new()),
            },
        }
    }
}

impl IssuerClients {
    async fn authorities(&self, host: String) -> Result<String, String> {
        let call = CertificatesCall::Authorities { host };
        let answered = self.shared.certificates.repeat(&call).await;
        match answered.map_err(|error| error.to_string())?.0? {
            CertificatesAnswer::Text(certificates) => Ok(certificates),
            _ => Err("unexpected response from certificates".into()),
        }
    }

    async fn connect(&self, host: String, handshakes: &Arc<Semaphore>) -> io::Result<OwnedFd> {
        let permit = handshakes.clone().acquire_owned().await;
        let ((ours, theirs), shared) = (stream_pair()?, self.shared.clone());
        tokio::task::spawn_local(async move {
            let _permit = permit;
            serve(&shared, ours, host).await
        });
        Ok(theirs.into_std()?.into())
    }
}

async fn serve(shared: &Shared, mut stream: TcpStream, host: String) -> io::Result<()> {
    let hello = handshake::read_hello(&mut stream).await?;
    if hello.name().is_some_and(|name| name != host) {
        return handshake::refuse_host(&mut stream).await;
    }
    let accepted = handshake::accept(&mut stream, hello, host, Purpose::Service, &shared.configs);
    if let Some(session) = accepted.await? {
        shared
            .hand_over
            .transfer(stream, APPLICATION_ADDRESS, session, Port::Issuer)
            .await;
    }
    Ok(())
}
