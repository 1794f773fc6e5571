//! Calls to this node's block-store that several parts of the service need. The sweep and the
//! layout have further calls in their own files.

use protocol::block::{BlockAnswer, BlockCall, Blocks, Usage};
use runtime::Link;

/// The error for a response of the wrong type.
pub(crate) const UNEXPECTED_RESPONSE: &str = "block-store: unexpected response";

/// The used and free space and the missing copies, or the reason why they are unknown.
pub(crate) async fn usage(blocks: &Link<Blocks>) -> Result<Usage, String> {
    match ask(blocks, &BlockCall::Usage).await? {
        BlockAnswer::Usage(usage) => Ok(usage),
        _ => Err(UNEXPECTED_RESPONSE.into()),
    }
}

/// Sends an idempotent call whose response carries no descriptor. Returns the response or an error
/// message.
pub(crate) async fn ask(blocks: &Link<Blocks>, call: &BlockCall) -> Result<BlockAnswer, String> {
    match blocks.repeat(call).await {
        Ok((Ok(answer), _)) => Ok(answer),
        Ok((Err(error), _)) => Err(format!("block-store: {error}")),
        Err(error) => Err(format!("block-store: {error}")),
    }
}
