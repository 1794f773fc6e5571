//! A scan of stored policies for findings. It is repeated only after the registry has changed, and
//! a command that runs out of time leaves the rest to the next one.

use crate::safety::Finding;
use console::report::CommandError;
use protocol::metadata::PolicyHolder;
use protocol::metadata::reply::Policies;
use std::time::Duration;
use tokio::time::timeout;

/// The scan's time budget per command.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of policies that are reported at a time.
const FINDINGS_MAX: usize = 20;

#[derive(Default)]
pub(crate) struct Survey {
    /// The last complete scan.
    complete: Option<Scan>,
    /// The scan in progress, and its position.
    running: Option<(Scan, PolicyHolder)>,
}

#[derive(Clone)]
struct Scan {
    /// The revision of the registry when the scan began.
    revision: u64,
    findings: Vec<Finding>,
}

impl Survey {
    /// Continues the scan. Returns the findings of the last complete one, or else those so far.
    pub(crate) async fn findings(
        &mut self,
        read_page: impl AsyncFn(Option<PolicyHolder>) -> Result<Policies, CommandError>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> Vec<Finding> {
        // After an error or a timeout, the earlier findings stay.
        let _ = timeout(SCAN_TIMEOUT, self.update(read_page, check)).await;
        let running = self.running.as_ref().map(|(scan, _)| scan);
        let scan = self.complete.as_ref().or(running);
        scan.map(|scan| scan.findings.clone()).unwrap_or_default()
    }

    /// Whether no scan has seen all policies yet.
    pub(crate) fn is_partial(&self) -> bool {
        self.complete.is_none()
    }

    async fn update(
        &mut self,
        read_page: impl AsyncFn(Option<PolicyHolder>) -> Result<Policies, CommandError>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> Result<(), CommandError> {
        loop {
            let (scan, after) = self.running.clone().unzip();
            let page = read_page(after).await?;
            let revision = page.revision;
            if scan.is_none() && self.complete.as_ref().map(|one| one.revision) == Some(revision) {
                return Ok(());
            }
            let findings = Vec::new();
            let mut scan = scan.unwrap_or(Scan { revision, findings });
            for (holder, text) in page.policies {
                if scan.findings.len() < FINDINGS_MAX {
                    scan.findings.extend(check(&holder, &text).await?);
                }
            }
            let Some(next) = page.next.filter(|_| scan.findings.len() < FINDINGS_MAX) else {
                (self.complete, self.running) = (Some(scan), None);
                return Ok(());
            };
            self.running = Some((scan, next));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::safety::{Kind, Level};
    use std::cell::Cell;

    #[test]
    fn interrupted_scan_resumes_and_is_not_repeated() {
        console::testing::run(async {
            let (mut survey, reads) = (Survey::default(), Cell::new(0));
            let read_page = async |after: Option<PolicyHolder>| {
                reads.update(|reads| reads + 1);
                if reads.get() == 2 {
                    return Err(CommandError::Failed("interrupted".into()));
                }
                let holder = PolicyHolder::Bucket("open".into());
                Ok(Policies {
                    revision: 1,
                    policies: vec![(holder.clone(), String::new())],
                    next: after.is_none().then_some(holder),
                })
            };
            let check = async |_: &PolicyHolder, _: &str| {
                Ok(Some(Finding {
                    kind: Kind::new("policy"),
                    level: Level::Note,
                    subject: String::new(),
                    message: String::new(),
                    remedy: String::new(),
                }))
            };
            for expected in [(1, true, 2), (2, false, 3), (2, false, 4)] {
                let found = survey.findings(&read_page, &check).await.len();
                assert_eq!((found, survey.is_partial(), reads.get()), expected);
            }
        });
    }
}
