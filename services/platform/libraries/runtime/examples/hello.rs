//! A service that answers HTTP requests. It has no file, no address and no environment: it receives
//! everything it needs at startup, under the names in its manifest.

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use runtime::{Given, Supervisor};
use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

fn main() -> ExitCode {
    runtime::log::exit_on_panic();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            runtime::error!("{error}"); // the last line of its log
            ExitCode::FAILURE
        }
    }
}

/// Takes the grants of the manifest, and serves until the node stops.
fn run() -> Result<(), Box<dyn Error>> {
    let mut given = Given::receive()?;
    let listener = given.listener("http")?;
    let greeting = given.setting("greeting")?;
    let supervisor = given.finish()?; // fails if a grant is unused
    runtime::event_loop()?.block_on(serve(listener, greeting.into(), &supervisor))
}

async fn serve(
    listener: std::net::TcpListener,
    greeting: Arc<str>,
    supervisor: &Supervisor,
) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::from_std(listener)?;
    supervisor.ready("")?; // tightens the seccomp filter: see the profile in the manifest
    tokio::select! {
        ended = runtime::supervise(supervisor, || true) => Ok(ended?), // heartbeats
        () = accept(&listener, &greeting) => Ok(()),
    }
}

async fn accept(listener: &TcpListener, greeting: &Arc<str>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of file descriptors: wait for some connections to close.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let greeting = greeting.clone();
        tokio::spawn(async move {
            let service = service_fn(|request| answer(request, greeting.clone()));
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()); // closes connections with an incomplete request
            let served = http.serve_connection(TokioIo::new(stream), service).await;
            if let Err(error) = served {
                runtime::info!("a connection has failed: {error}");
            }
        });
    }
}

async fn answer(
    request: Request<Incoming>,
    greeting: Arc<str>,
) -> Result<Response<Full<Bytes>>, !> {
    runtime::info!("{} {}", request.method(), request.uri().path());
    let text = format!("{greeting}\n");
    Ok(Response::new(Full::new(text.into())))
}
