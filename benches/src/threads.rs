//! The client's threads. `benches/profile.py` finds them by their names.

use crate::client::Connection;
use crate::error::Error;
use crate::node::Target;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs each of `tasks` in a thread with this name, and returns their results.
pub(crate) fn run_in_threads<T: Send>(
    name: &str,
    tasks: impl IntoIterator<Item = impl FnOnce() -> Result<T, Error> + Send>,
) -> Result<Vec<T>, Error> {
    std::thread::scope(|scope| {
        let builder = || std::thread::Builder::new().name(name.into());
        let threads: Vec<_> = tasks
            .into_iter()
            .map(|work| builder().spawn_scoped(scope, work))
            .collect();
        let results = threads.into_iter().map(|thread| {
            let joined = thread.map_err(Error::io("a thread of the client"))?.join();
            joined.map_err(|_| Error::Response("a thread of the client panicked".to_owned()))?
        });
        results.collect()
    })
}

/// Calls `work` once for each of `numbers`. Each client runs in its own thread, and takes the next
/// unprocessed number.
pub(crate) fn distribute<C: Send>(
    name: &str,
    clients: impl IntoIterator<Item = C>,
    numbers: Range<usize>,
    work: impl Fn(&mut C, usize) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    let next = AtomicUsize::new(numbers.start);
    let next_number =
        || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| numbers.contains(number));
    let run = &|mut client| {
        std::iter::from_fn(&next_number).try_for_each(|number| work(&mut client, number))
    };
    let tasks = clients.into_iter().map(|client| move || run(client));
    run_in_threads(name, tasks).map(drop)
}

/// Opens this many connections, as clients for [`distribute`].
pub(crate) fn connect(target: &Target, count: usize) -> Result<Vec<Connection>, Error> {
    (0..count).map(|_| Connection::open(target)).collect()
}
