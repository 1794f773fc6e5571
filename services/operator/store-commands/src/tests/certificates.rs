//! Tests of `status` with many certificates.

use super::*;
use crate::certificate_survey::{complete_first, is_costly, summary, survey, update};
use crate::status::Freshness;
use stored_certificates::{Failure, Source, StoredCertificate, entry_name};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// Stores a certificate that expires in `days`. With `retry_minutes`, its renewal has failed.
fn put(mock: &MockNode, host: &str, source: Source, days: u64, retry_minutes: Option<u64>) {
    let now_ms = runtime::unix_ms();
    let stored = StoredCertificate {
        source,
        chain: vec![vec![1]],
        until_ms: now_ms + days * DAY_MS,
        failure: retry_minutes.map(|_| Failure {
            attempts: 1,
            at_ms: now_ms,
            why: "port 80 is closed".into(),
            not_before_ms: 0,
        }),
        ..StoredCertificate::requested(host)
    };
    let wait_ms = retry_minutes.map_or(days * DAY_MS / 2, |minutes| minutes * MINUTE_MS);
    let due_ms = (source == Source::Authority).then_some(now_ms + wait_ms);
    let entry = stored
        .to_entry(entry_name(host), 1, due_ms, vec![])
        .unwrap();
    mock.vault.borrow_mut().insert(entry.name.clone(), entry);
}

fn node_with_many_certificates() -> Rc<MockNode> {
    let mock = MockNode::new();
    for number in 0..5_000 {
        put(&mock, &format!("{number}.net"), Source::Authority, 80, None);
    }
    mock
}

#[test]
fn fixed_finding_disappears_without_a_survey() {
    run(async {
        let mock = node_with_many_certificates();
        let console = console(&mock);
        put(&mock, "failed.org", Source::Authority, 5, Some(600));
        put(&mock, "own.org", Source::Operator, 5, None);
        put(&mock, "removed.org", Source::Operator, 5, None);
        survey(&console).await.unwrap();
        let shown = text(&console, &["status"]).await;
        for host in ["failed.org", "own.org", "removed.org"] {
            assert!(shown.contains(&format!("of {host} expires")), "{shown}");
        }
        put(&mock, "failed.org", Source::Authority, 90, None);
        put(&mock, "own.org", Source::Operator, 90, None);
        mock.vault.borrow_mut().remove(&entry_name("removed.org"));
        let status = json(&console, &["status"]).await;
        assert!(!status.to_string().contains(".org expires"), "{status}");
        assert_eq!(status["certificates_failing"], 0);
        let first_end_ms = status["certificates_first_end_ms"].as_u64().unwrap();
        assert!(first_end_ms > runtime::unix_ms() + 79 * DAY_MS);
    });
}

#[test]
fn concurrent_reports_share_the_first_survey() {
    run(async {
        let mock = node_with_many_certificates();
        let console = console(&mock);
        assert!(!is_costly());
        tokio::join!(complete_first(&console), complete_first(&console));
        complete_first(&console).await;
        let shared = mock.call_count.take();
        survey(&console).await.unwrap();
        assert_eq!(shared, mock.call_count.get());
        assert!(is_costly());
    });
}

#[test]
fn metrics_do_not_read_hundreds_of_certificates() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        let calls = async |count: u32, freshness| {
            for number in 0..count {
                put(&mock, &format!("{number}.net"), Source::Authority, 80, None);
            }
            mock.call_count.set(0);
            summary(&console, freshness).await;
            mock.call_count.get()
        };
        assert_eq!(calls(20, Freshness::Periodic).await, 1);
        assert!(calls(500, Freshness::Periodic).await > 0);
        assert_eq!(calls(500, Freshness::Periodic).await, 0);
        assert!(calls(500, Freshness::Current).await > 0);
    });
}

#[test]
fn update_follows_failures_without_reading_the_rest() {
    run(async {
        let mock = node_with_many_certificates();
        let console = console(&mock);
        assert_eq!(survey(&console).await.unwrap(), 5_000);
        let check = async |days, retry_minutes, failing: u32, calls_max: u32| {
            for number in 0..50 {
                let host = format!("{number}.net");
                put(&mock, &host, Source::Authority, days, retry_minutes);
            }
            mock.call_count.set(0);
            update(&console).await.unwrap();
            assert!(mock.call_count.get() <= calls_max, "{:?}", mock.call_count);
            let status = json(&console, &["status"]).await;
            assert_eq!(status["certificates_failing"], failing);
        };
        check(30, Some(15), 50, 1).await;
        check(30, Some(5), 50, 1).await;
        check(90, None, 0, 51).await;
        check(90, None, 0, 1).await;
    });
}

#[test]
fn interrupted_survey_reports_no_statistics() {
    run(async {
        let mock = node_with_many_certificates();
        let console = console(&mock);
        let some_pages = async {
            while mock.call_count.get() < 5 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = survey(&console) => {}
            () = some_pages => {}
        }
        assert_eq!(
            summary(&console, Freshness::Periodic)
                .await
                .fields()
                .count(),
            0
        );
        survey(&console).await.unwrap();
        assert!(
            summary(&console, Freshness::Periodic)
                .await
                .fields()
                .count()
                > 0
        );
    });
}
