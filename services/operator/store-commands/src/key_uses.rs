//! The last use of access keys, for lists of keys.

use console::Console;
use console::report::CommandError;
use futures_util::future::try_join_all;
use protocol::metadata::{KEY_USES_PAGE_MAX, request};

/// Records that a key has signed a command. A failure does not affect the command.
pub(crate) async fn note(console: &Console, access_key: &str) {
    let access_keys = vec![access_key.to_owned()];
    let _ = console.change(request::NoteKeyUses { access_keys }).await;
}

/// When each key was last used on any node, in the order of `access_keys`: the first use in the
/// last hour that had one, in milliseconds since 1970.
pub(crate) async fn last_uses(
    console: &Console,
    access_keys: &[String],
) -> Result<Vec<Option<u64>>, CommandError> {
    // At the same time, because each call waits for the nodes that do not respond.
    let pages = access_keys.chunks(KEY_USES_PAGE_MAX).map(|page| {
        let access_keys = page.to_vec();
        console.read(request::GetKeyUses { access_keys })
    });
    let pages = try_join_all(pages).await?;
    Ok(pages.into_iter().flat_map(|page| page.times_ms).collect())
}
