//! Asks `monitor` for a report.

use crate::console::{Console, response};
use crate::report::{Answer, CommandError, Report};
use protocol::monitor::{ReportAnswer, ReportCall, Reports, SERVICE};
use runtime::Link;
use serde_json::json;

/// The maximum number of parts of one report: 8 MiB, as in `pages`.
const PARTS_MAX: usize = 128;

impl Console {
    /// The whole report that begins with the response to `call`.
    pub async fn ask_monitor(&self, mut call: ReportCall) -> Answer {
        let (link, mut all) = (Link::<Reports>::new(self.bus.clone(), SERVICE), Vec::new());
        for _ in 0..PARTS_MAX {
            match response(SERVICE, link.repeat(&call).await)? {
                ReportAnswer::Findings(findings) => return Ok(Report::Facts(json!(findings))),
                ReportAnswer::Failed(why) => return Err(CommandError::Coded(why)),
                ReportAnswer::Metrics { lines, more } => {
                    all.extend(lines);
                    if !more {
                        return Ok(Report::Lines(all));
                    }
                }
            }
            call = ReportCall::NextMetrics;
        }
        Err(CommandError::Mismatch(SERVICE))
    }
}
