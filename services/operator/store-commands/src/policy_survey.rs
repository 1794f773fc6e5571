//! A scan of stored policies for findings. It is repeated only after the registry has changed, and
//! a command that runs out of time leaves the rest to the next one.

use crate::safety::Finding;
use console::optional_with_timeout;
use console::report::CommandError;
use protocol::metadata::PolicyHolder;
use protocol::metadata::reply::Policies;
use std::time::{Duration, Instant};

/// The scan's time budget per command.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of policies that are reported at a time.
const FINDINGS_MAX: usize = 20;
/// The pause of periodic callers after a scan, for each page after the first.
const PAUSE_PER_PAGE: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Survey {
    /// The last complete scan.
    complete: Option<Scan>,
    /// The scan in progress, and its position.
    running: Option<(Scan, PolicyHolder)>,
    /// The end of the pause after the last complete scan.
    paused_until: Option<Instant>,
}

#[derive(Clone, Default)]
struct Scan {
    /// The revision of the registry when the scan began.
    revision: u64,
    findings: Vec<(PolicyHolder, Finding)>,
    /// The pause that the pages so far require.
    pause: Duration,
}

impl Survey {
    /// The last possible holder. The page after it is empty, but has the revision.
    fn end() -> PolicyHolder {
        PolicyHolder::Key(char::MAX.to_string())
    }

    /// Continues the scan. Returns the findings of the last complete one, or else those so far.
    pub(crate) async fn findings(
        &mut self,
        read_page: impl AsyncFn(Option<PolicyHolder>) -> Result<Policies, CommandError>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> Vec<Finding> {
        // After an error or a timeout, the earlier findings stay.
        optional_with_timeout(SCAN_TIMEOUT, self.update(read_page, check)).await;
        self.last_findings()
    }

    /// As [`Self::findings`], but starts no scan during the pause after the last one, unless a
    /// reported finding has changed. So only new findings are delayed.
    pub(crate) async fn periodic_findings(
        &mut self,
        read_page: impl AsyncFn(Option<PolicyHolder>) -> Result<Policies, CommandError>,
        read_policy: impl AsyncFn(&PolicyHolder) -> Option<String>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> Vec<Finding> {
        let update = async {
            if self.is_paused() && self.confirm_findings(read_policy, &check).await {
                return Ok(());
            }
            self.update(read_page, check).await
        };
        optional_with_timeout(SCAN_TIMEOUT, update).await;
        self.last_findings()
    }

    /// Whether no scan has seen all policies yet.
    pub(crate) fn is_partial(&self) -> bool {
        self.complete.is_none()
    }

    fn last_findings(&self) -> Vec<Finding> {
        let running = self.running.as_ref().map(|(scan, _)| scan);
        let scan = self.complete.as_ref().or(running);
        let findings = scan.into_iter().flat_map(|scan| &scan.findings);
        findings.map(|(_, finding)| finding.clone()).collect()
    }

    fn is_paused(&self) -> bool {
        self.running.is_none() && self.paused_until.is_some_and(|end| Instant::now() < end)
    }

    /// Whether each reported policy still has the same finding.
    async fn confirm_findings(
        &self,
        read_policy: impl AsyncFn(&PolicyHolder) -> Option<String>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> bool {
        let Some(scan) = &self.complete else {
            return false;
        };
        for (holder, reported) in &scan.findings {
            let Some(text) = read_policy(holder).await else {
                return false;
            };
            if !matches!(check(holder, &text).await, Ok(Some(found)) if found == *reported) {
                return false;
            }
        }
        true
    }

    async fn update(
        &mut self,
        read_page: impl AsyncFn(Option<PolicyHolder>) -> Result<Policies, CommandError>,
        check: impl AsyncFn(&PolicyHolder, &str) -> Result<Option<Finding>, CommandError>,
    ) -> Result<(), CommandError> {
        if let (Some(complete), None) = (&self.complete, &self.running)
            && read_page(Some(Self::end())).await?.revision == complete.revision
        {
            return Ok(());
        }
        loop {
            let (scan, after) = self.running.clone().unzip();
            let page = read_page(after).await?;
            let mut scan = scan.unwrap_or_else(|| Scan {
                revision: page.revision,
                ..Scan::default()
            });
            for (holder, text) in page.policies {
                if scan.findings.len() < FINDINGS_MAX {
                    let found = check(&holder, &text).await?;
                    scan.findings.extend(found.map(|finding| (holder, finding)));
                }
            }
            let Some(next) = page.next.filter(|_| scan.findings.len() < FINDINGS_MAX) else {
                self.paused_until = Some(Instant::now() + scan.pause);
                (self.complete, self.running) = (Some(scan), None);
                return Ok(());
            };
            scan.pause += PAUSE_PER_PAGE;
            self.running = Some((scan, next));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::safety::{Kind, Level};
    use crate::status::Freshness::{self, Current, Periodic};
    use std::cell::Cell;

    fn finding() -> Finding {
        Finding {
            kind: Kind::new("policy"),
            level: Level::Note,
            subject: String::new(),
            message: "".into(),
            remedy: "".into(),
        }
    }

    /// Surveys a registry with one of `texts` on each page. Returns the number of findings, and of
    /// the policies that were listed.
    async fn survey_pages(
        survey: &mut Survey,
        freshness: Freshness,
        revision: u64,
        texts: &[&str],
    ) -> (usize, usize) {
        let listed = Cell::new(0);
        let position = |holder: &PolicyHolder| match holder {
            PolicyHolder::Bucket(name) => name.parse::<usize>().unwrap(),
            PolicyHolder::Key(_) => texts.len(),
        };
        let read_page = async |after: Option<PolicyHolder>| {
            let at = after.map_or(0, |holder| position(&holder) + 1);
            let holder = PolicyHolder::Bucket(at.to_string());
            let policy = texts
                .get(at)
                .map(|text| (holder.clone(), (*text).to_owned()));
            listed.set(listed.get() + usize::from(policy.is_some()));
            Ok(Policies {
                revision,
                policies: Vec::from_iter(policy),
                next: (at + 1 < texts.len()).then_some(holder),
            })
        };
        let read_one = async |holder: &PolicyHolder| Some(texts[position(holder)].to_owned());
        let check = async |_: &PolicyHolder, text: &str| Ok((text == "bad").then(finding));
        let found = match freshness {
            Current => survey.findings(read_page, check).await,
            Periodic => survey.periodic_findings(read_page, read_one, check).await,
        };
        (found.len(), listed.get())
    }

    #[test]
    fn single_page_is_listed_after_each_change_and_only_then() {
        console::testing::run(async {
            let mut survey = Survey::default();
            for (freshness, revision, text, expected) in [
                (Periodic, 1, "good", (0, 1)),
                (Periodic, 1, "good", (0, 0)),
                (Current, 1, "good", (0, 0)),
                (Periodic, 2, "bad", (1, 1)),
            ] {
                let found = survey_pages(&mut survey, freshness, revision, &[text]).await;
                assert_eq!(found, expected, "revision {revision}");
            }
        });
    }

    #[test]
    fn pause_delays_only_new_findings_of_periodic_callers() {
        console::testing::run(async {
            let mut survey = Survey::default();
            for (freshness, revision, texts, expected) in [
                (Periodic, 1, ["good", "good", "bad"], (1, 3)),
                (Periodic, 2, ["good", "good", "bad"], (1, 0)),
                (Periodic, 3, ["good", "good", "good"], (0, 3)),
                (Periodic, 4, ["bad", "good", "good"], (0, 0)),
                (Current, 4, ["bad", "good", "good"], (1, 3)),
                (Periodic, 5, ["bad", "bad", "good"], (1, 0)),
            ] {
                let found = survey_pages(&mut survey, freshness, revision, &texts).await;
                assert_eq!(found, expected, "revision {revision}");
            }
            survey.paused_until = Some(Instant::now());
            let found = survey_pages(&mut survey, Periodic, 5, &["bad", "bad", "good"]).await;
            assert_eq!(found, (2, 3));
        });
    }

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
            let check = async |_: &PolicyHolder, _: &str| Ok(Some(finding()));
            for expected in [(1, true, 2), (2, false, 3), (2, false, 4)] {
                let found = survey.findings(&read_page, &check).await.len();
                assert_eq!((found, survey.is_partial(), reads.get()), expected);
            }
        });
    }

    #[test]
    fn slow_scan_makes_the_report_incomplete() {
        console::testing::run(async {
            let mut survey = Survey::default();
            let read_page = async |_| std::future::pending().await;
            let scan = survey.findings(read_page, async |_: &PolicyHolder, _: &str| Ok(None));
            let (_, is_incomplete) = console::track_timeouts(scan).await;
            assert!(is_incomplete);
        });
    }
}
