//! Samples the cgroups of the store and the guests, and applies each guest's [`WriteLimit`].

use crate::managed_service::ManagedService;
use crate::write_limit::{Sample, WriteLimit};
use std::cell::LazyCell;
use supervision::Cgroups;

/// The services whose disk I/O an S3 request waits for.
const STORE: [&str; 2] = ["metadata", "block-store"];

/// The state for a service that has just started, if it is a guest without a configured rate, and
/// the host can limit it.
pub(crate) fn begin(service: &ManagedService, cgroups: &Cgroups) -> Option<WriteLimit> {
    let manifest = service.manifest();
    if manifest.is_built_in() || service.is_proxy() || manifest.limits.disk_mb_per_s.is_some() {
        return None;
    }
    // The cgroup may have the limit of an earlier process. Also, a disk's first limit can block
    // until its queue is empty, which takes seconds once the guest has filled it.
    cgroups.limit_writes(&manifest.name, None).ok()?;
    Some(WriteLimit::default())
}

/// Runs once a second. Reads nothing unless a guest runs.
pub(crate) fn adjust(services: &mut [ManagedService], cgroups: &Cgroups) {
    let store = LazyCell::new(|| {
        let counters = cgroups.disk_counters(&STORE).ok();
        counters.zip(cgroups.disk_wait_us(&STORE).ok())
    });
    let sample = |name: &str| {
        let (store, store_waited_us) = (*store)?;
        Some(Sample {
            at_ms: runtime::since_boot_ms(),
            guest_written_bytes: cgroups.disk_counters(&[name]).ok()?.written_bytes,
            store,
            store_waited_us,
        })
    };
    for service in services {
        let (process, Some(limit)) = (&service.process, &mut service.write_limit) else {
            continue;
        };
        let name = process.name();
        // A guest that is stopping has little time to save its data.
        let rate = match process.is_running() && !process.is_stopped() {
            true => sample(name).and_then(|sample| limit.update(sample)),
            false => None,
        };
        if rate != limit.applied && cgroups.limit_writes(name, rate).is_ok() {
            limit.applied = rate;
            if let Some(mb) = rate.map(|bytes| bytes >> 20) {
                runtime::info!("limiting the writes of {name} to {mb} MiB/s: they delay the store");
            }
        }
    }
}
