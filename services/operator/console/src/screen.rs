//! Sends the state of the cluster to `config`, for an appliance's screen.

use crate::console::Console;
use protocol::inspect::{ClusterSummary, InspectAnswer, InspectCall, OperatorCommand};
use protocol::roles::Role;
use serde_json::Value;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// The pause after a failure, for example while the disk is locked.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns at once on a host, and on an appliance without a screen once setup is over.
pub(crate) async fn follow(console: Rc<Console>) {
    let mut summary = None;
    loop {
        match console
            .call_init(InspectCall::ShowCluster(summary.take()))
            .await
        {
            Ok(InspectAnswer::DueInMs(None)) => return,
            Ok(InspectAnswer::DueInMs(Some(0))) => match Box::pin(status(&console)).await {
                Some(status) => summary = Some(summarize(&status)),
                None => sleep(RETRY_DELAY).await,
            },
            Ok(InspectAnswer::DueInMs(Some(ms))) => sleep(Duration::from_millis(ms)).await,
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

async fn status(console: &Console) -> Option<Value> {
    let command = OperatorCommand {
        words: vec!["status".into()],
        json: true,
        input: None,
        role: Role::Inspect,
    };
    let (exit_status, text) = console.run("screen", &command).await;
    serde_json::from_str(&text)
        .ok()
        .filter(|_| exit_status == 0)
}

fn summarize(status: &Value) -> ClusterSummary {
    let text = |path: &str| status.pointer(path).and_then(Value::as_str);
    let description = if let Some(what) = text("/outside/what") {
        what.to_owned()
    } else if let Some(why) = text("/cluster/unknown") {
        format!("The state of the cluster is not known: {why}")
    } else if let Some(state) = text("/cluster/state") {
        let summary = text("/cluster/summary").unwrap_or_default();
        match text("/offline/0/what") {
            Some(outage) => format!("{outage} The cluster is {state}."),
            None => format!("The cluster is {state}. {summary}"),
        }
    } else {
        let finding = text("/findings/0/what").unwrap_or_default();
        format!("This node has no other cluster members. {finding}")
    };
    ClusterSummary {
        is_member: status.get("cluster").is_some() && status.get("outside").is_none(),
        description,
    }
}
