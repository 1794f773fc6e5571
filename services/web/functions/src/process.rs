//! The process of an instance, from its first request until it exits.

use crate::catalog::Function;
use crate::instances::Instance;
use crate::programs::Program;
use crate::sandboxes::{self, Control};
use crate::{Result, Service, own_bucket};
use protocol::sandboxes::SUCCESS;
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use rustix::net::SendFlags;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use stored_functions::Access;
use tokio::task::spawn_local;

/// A connection for one request. Starts the function if it is not running.
pub(crate) fn connect(service: &Rc<Service>, function: &Rc<Function>) -> Result<OwnedFd> {
    service.sandboxes.check_runtime(&function.manifest)?;
    if let Some(instance) = service.instances.of(function) {
        return instance.connect();
    }
    let instance = service.instances.add(function)?;
    spawn_local(supervise(service.clone(), instance.clone()));
    instance.connect()
}

async fn supervise(service: Rc<Service>, instance: Rc<Instance>) {
    let function = &instance.function;
    let note = |text: String| service.logs.note(function, &text);
    let seconds = function.manifest.limits.seconds;
    let mut process = None;
    tokio::select! {
        biased;
        served = serve(&service, &instance, &mut process) => if let Err(why) = served {
            note(why.to_string());
        },
        () = instance.wait_until_unused(|| note(format!("request timed out after {seconds} s"))) => {}
    }
    service.instances.remove(&instance);
    if let Some(process) = process {
        process.kill().await;
    }
}

/// Runs the program. If it exits or crashes while requests are waiting, it is started again, so a
/// request that crashes it does not fail those behind it. It is not started again if no request has
/// ended since its last start.
async fn serve(
    service: &Rc<Service>,
    instance: &Rc<Instance>,
    process: &mut Option<Control>,
) -> Result<()> {
    let not_started = |why| format!("failed to start: {why}");
    let program = service.programs.get(&service.store, &instance.function);
    let program = program.await.map_err(not_started)?;
    while instance.open_requests() > 0 {
        let ended_before = instance.ended_requests();
        let started = start(service, instance, &program).await;
        let reason = process.insert(started.map_err(not_started)?).end().await;
        *process = None;
        if reason != SUCCESS {
            let text = format!("process ended: {reason}");
            service.logs.note(&instance.function, &text);
        }
        if instance.ended_requests() == ended_before {
            break;
        }
    }
    Ok(())
}

async fn start(
    service: &Rc<Service>,
    instance: &Rc<Instance>,
    program: &Program,
) -> Result<Control> {
    let function = program.function.clone();
    let (manifest, kind) = (&function.manifest, sandboxes::kind_for(&function.manifest));
    let sandbox = service.sandboxes.take(&kind).await?;
    let bucket = (manifest.access != Access::None)
        .then(sandboxes::pair)
        .transpose()?;
    let grants = [("program", &program.file), ("listener", &instance.listener)].into_iter();
    let grants = grants.chain(bucket.iter().map(|(_, theirs)| ("connection", theirs)));
    let (grants, descriptors): (_, Vec<_>) = grants
        .map(|(name, one)| (name.to_owned(), one.as_fd()))
        .unzip();
    let message = SupervisorMessage::Packed(StartupGrants {
        service: function.name.clone(),
        grants,
        settings: manifest
            .environment
            .clone()
            .into_iter()
            .chain(bucket.iter().map(|_| ("BUCKET_FD".into(), "4".into())))
            .collect(),
    });
    let (start, log) = (sandbox.start, sandbox.log);
    start.send_message::<Start>(&message, &descriptors, SendFlags::DONTWAIT)?;
    let (service, instance) = (service.clone(), Rc::downgrade(instance));
    spawn_local(async move {
        let serve_bucket = async {
            let (ours, _) = bucket?;
            own_bucket::serve(&service.store, &function, ours).await;
            // A process cannot reconnect to its bucket, so retire the instance.
            instance.upgrade().map(|instance| instance.retire())
        };
        tokio::join!(
            serve_bucket,
            service.logs.read(&function, log),
            service.sandboxes.prepare(&kind)
        );
    });
    Ok(sandbox.control)
}
