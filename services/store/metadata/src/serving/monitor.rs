//! The scope `monitor`, which reads neither a stored secret nor the content of an object.

use crate::serving::self_service::{remove_secret, scope_for_leader};
use crate::serving::service::Service;
use protocol::metadata::{Call, Content, MetadataError, Reply};

impl Service {
    /// Answers a call that the scope has admitted.
    pub(super) async fn answer_monitor(&self, call: Call) -> Result<Reply, MetadataError> {
        let scope = scope_for_leader(&call.operation)?;
        let answer = match call.revision {
            Call::LAST_COPY => self.answer_from_last_copy(scope, call.operation).await,
            _ => self.answer_in(scope, call).await,
        };
        let mut reply = answer.result?;
        remove_secret(&mut reply);
        if let Reply::Object(object) = &mut reply {
            object.content = Content::Inline(Vec::new());
            object.encryption = None;
            object.headers.clear();
        }
        Ok(reply)
    }
}
