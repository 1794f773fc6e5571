//! Runs one function for many items on several threads.

use crate::Result;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns the results in any order, and stops at the first error. The calling thread is one of the
/// `threads`.
pub(crate) fn map<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    function: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<Vec<R>> {
        let taken = std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)));
        let results: Result<_> = taken.map(&function).collect();
        results.inspect_err(|_| next.store(items.len(), Ordering::Relaxed))
    };
    std::thread::scope(|scope| {
        let others: Vec<_> = (1..threads.min(items.len()))
            .map(|_| scope.spawn(work))
            .collect();
        let mut results = work()?;
        for thread in others {
            results.extend(thread.join().or(Err("a thread panicked"))??);
        }
        Ok(results)
    })
}
