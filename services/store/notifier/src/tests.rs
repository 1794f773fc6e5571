//! Webhooks receive every event, in order, despite failures of the webhook, of metadata and of the
//! notifier.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

mod fixture;

use crate::alerts::AlertTiming;
use crate::delivery::Timing;
use fixture::{Behaviour, Fixture, WebhookServer, timing};
use protocol::metadata::EventId;
use serde_json::json;
use std::collections::BTreeSet;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::LocalSet;

/// Runs a test on a current-thread runtime, as the notifier does. A test that hangs fails.
fn check<F: Future<Output = ()>>(test: impl FnOnce(Rc<Fixture>) -> F) {
    let tokio = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    LocalSet::new().block_on(&tokio, async {
        let test = test(Rc::default());
        tokio::time::timeout(Duration::from_secs(300), test)
            .await
            .expect("the test ends in time");
    });
}

/// `0/0`, `0/1`, … of one shard.
fn keys(shard: u32, count: u64) -> Vec<String> {
    (0..count)
        .map(|number| format!("{shard}/{number}"))
        .collect()
}

async fn wait_for_delivery(fixture: &Fixture, name: &str) {
    while fixture.pending(name) > 0 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[test]
fn events_are_posted_in_order_over_one_connection() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Status(204)).await;
        fixture.add_webhook("hook", hook.address, 3, 90);
        let delivery = fixture.start("hook", "dTpw", timing());
        hook.wait_for_accepted(270).await;
        wait_for_delivery(&fixture, "hook").await;
        for shard in 0..3 {
            let of_shard = |key: &String| key.starts_with(&format!("{shard}/"));
            let delivered: Vec<String> = hook.keys().into_iter().filter(of_shard).collect();
            assert_eq!(delivered, keys(shard, 90));
        }
        assert_eq!((hook.requests.get(), hook.connections.get()), (270, 1));
        assert!(
            fixture.removals.get() < 100,
            "events are removed in batches: {}",
            fixture.removals.get()
        );
        let head = hook.accepted.borrow()[0].head.to_lowercase();
        let agent = format!("user-agent: trousseau/{}\r\n", env!("CARGO_PKG_VERSION"));
        for expected in [
            "post /events?a=b http/1.1\r\n",
            "\r\nhost: hook.example:81\r\n",
            "\r\ncontent-type: application/json\r\n",
            "\r\nauthorization: basic dtpw\r\n",
            &agent,
        ] {
            assert!(head.contains(expected), "{expected}: {head}");
        }
        // The same task delivers later events.
        fixture.add_event(
            "hook",
            EventId {
                shard: 0,
                number: 90,
            },
        );
        hook.wait_for_accepted(271).await;
        assert!(!delivery.is_finished());
    });
}

#[test]
fn polls_are_rare_until_the_first_event() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Status(200)).await;
        let timing = Timing {
            first_poll_interval: Duration::from_secs(3_600),
            ..timing()
        };
        let wait_for_polls = async |count| {
            while fixture.polls.get() < count {
                tokio::time::sleep(timing.poll_interval).await;
            }
        };
        fixture.add_webhook("hook", hook.address, 0, 0);
        let unused = fixture.start("hook", "-", timing);
        wait_for_polls(1).await;
        tokio::time::sleep(10 * timing.poll_interval).await;
        assert_eq!(fixture.polls.get(), 1);
        unused.abort();
        fixture.add_webhook("hook", hook.address, 1, 1);
        fixture.start("hook", "-", timing);
        wait_for_polls(10).await;
    });
}

#[test]
fn only_the_notifier_on_duty_delivers() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("hook", hook.address, 1, 3);
        fixture.another_delivers.set(true);
        let idle = fixture.start("hook", "-", timing());
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!((hook.requests.get(), fixture.pending("hook")), (0, 3));
        idle.abort();
        fixture.another_delivers.set(false);
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 3));
    });
}

#[test]
fn a_rejected_event_is_retried_before_later_ones() {
    check(async |fixture| {
        let behaviours = [500, 302, 404, 429, 200, 503, 200];
        let hook = WebhookServer::start(move |number| {
            behaviours
                .get(number)
                .map_or(Behaviour::Status(200), |status| Behaviour::Status(*status))
        })
        .await;
        fixture.add_webhook("hook", hook.address, 1, 20);
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 20));
        assert_eq!(hook.requests.get(), 20 + 5);
        assert!(
            !hook.accepted.borrow()[0]
                .head
                .to_lowercase()
                .contains("authorization")
        );
    });
}

#[test]
fn a_webhook_gets_all_events_after_an_outage() {
    check(async |fixture| {
        // The port is closed at first and opened later.
        let port = tokio::net::TcpSocket::new_v4().unwrap();
        port.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = port.local_addr().unwrap();
        fixture.add_webhook("hook", address, 1, 5);
        fixture.start("hook", "-", timing());
        while fixture.connects.get() < 3 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(fixture.pending("hook"), 5);
        let hook = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("hook", hook.address, 0, 0);
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 5));
    });
}

#[test]
fn a_hanging_webhook_delays_no_other() {
    check(async |fixture| {
        let hanging = WebhookServer::start(|_| Behaviour::NoResponse).await;
        let prompt = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("hanging", hanging.address, 1, 3);
        fixture.add_webhook("prompt", prompt.address, 2, 100);
        fixture.start(
            "hanging",
            "-",
            Timing {
                response_timeout: Duration::from_millis(50),
                ..timing()
            },
        );
        fixture.start("prompt", "-", timing());
        wait_for_delivery(&fixture, "prompt").await;
        // The request timed out and was repeated on a new connection.
        while hanging.requests.get() < 3 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert!(hanging.connections.get() >= 3);
        assert_eq!(fixture.pending("hanging"), 3);
    });
}

#[test]
fn a_slow_response_counts_as_delivered() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Delayed(Duration::from_millis(100))).await;
        fixture.add_webhook("hook", hook.address, 1, 4);
        fixture.start(
            "hook",
            "-",
            Timing {
                removal_interval: Duration::ZERO,
                ..timing()
            },
        );
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 4));
        assert!(
            fixture.removals.get() >= 4,
            "each event is removed at once when removal_interval has passed"
        );
    });
}

#[test]
fn a_closed_idle_connection_loses_no_event() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::CloseAfterResponse).await;
        fixture.add_webhook("hook", hook.address, 1, 50);
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 50));
        assert_eq!(hook.connections.get(), 50);
    });
}

#[test]
fn a_closed_connection_without_response_is_retried() {
    check(async |fixture| {
        let behaviour = |number| {
            if number % 3 == 2 {
                Behaviour::Status(200)
            } else {
                Behaviour::CloseWithoutResponse
            }
        };
        let hook = WebhookServer::start(behaviour).await;
        fixture.add_webhook("hook", hook.address, 1, 10);
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 10));
    });
}

#[test]
fn an_endless_response_body_counts_as_a_response() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::EndlessBody).await;
        fixture.add_webhook("hook", hook.address, 1, 5);
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(hook.keys(), keys(0, 5));
        assert_eq!(
            hook.connections.get(),
            5,
            "each connection is closed at RESPONSE_BYTES_MAX"
        );
    });
}

#[test]
fn a_restarted_notifier_misses_no_event() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Delayed(Duration::from_millis(1))).await;
        fixture.add_webhook("hook", hook.address, 2, 60);
        for round in 1..=5 {
            let delivery = fixture.start("hook", "-", timing());
            hook.wait_for_accepted(round * 23).await;
            delivery.abort();
        }
        fixture.start("hook", "-", timing());
        wait_for_delivery(&fixture, "hook").await;
        for shard in 0..2 {
            // A receiver that drops duplicates sees every event, in order.
            let mut seen = BTreeSet::new();
            let of_shard = |key: &String| key.starts_with(&format!("{shard}/"));
            let delivered = hook.keys().into_iter().filter(of_shard);
            let first: Vec<String> = delivered.filter(|key| seen.insert(key.clone())).collect();
            assert_eq!(first, keys(shard, 60));
        }
    });
}

#[test]
fn a_call_to_metadata_is_repeated_after_a_disconnect() {
    check(async |fixture| {
        let hook = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("hook", hook.address, 1, 150);
        fixture.hang_ups.set(3);
        fixture.start("hook", "-", timing());
        hook.wait_for_accepted(100).await;
        fixture.hang_ups.set(20);
        wait_for_delivery(&fixture, "hook").await;
        assert_eq!(
            hook.keys(),
            keys(0, 150),
            "no removed event is delivered again"
        );
    });
}

#[test]
fn alert_waits_again_when_its_duty_returns() {
    check(|fixture| async move {
        let server = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("phone", server.address, 0, 0);
        let delays = AlertTiming {
            settle_delay: Duration::MAX,
            delay_max: Duration::from_millis(1),
            ..AlertTiming::production()
        };
        let mut alerts = fixture.alerts("phone", delays);
        for (has_duty, sent) in [(true, 0), (false, 0), (true, 0), (true, 1)] {
            fixture.another_delivers.set(!has_duty);
            alerts.poll().await;
            assert_eq!(server.requests.get(), sent);
            tokio::time::sleep(delays.delay_max).await;
        }
    });
}

#[test]
fn alerts_without_a_quorum_are_merged_with_the_stored_ones() {
    check(|fixture| async move {
        let server = WebhookServer::start(|_| Behaviour::Status(200)).await;
        fixture.add_webhook("phone", server.address, 0, 0);
        let stored = r#"{"disk": {"level": "degraded", "what": "The disk is full."}}"#;
        fixture.note.replace(stored.into());
        let delays = AlertTiming {
            settle_delay: Duration::ZERO,
            ..AlertTiming::production()
        };
        let mut alerts = fixture.alerts("phone", delays);
        fixture.lacks_quorum.set(true);
        alerts.poll().await;
        assert_eq!(server.requests.get(), 0);
        tokio::time::pause();
        tokio::time::advance(delays.duty_timeout).await;
        tokio::time::resume();
        alerts.poll().await;

        fixture.lacks_quorum.set(false);
        alerts.poll().await;
        alerts.poll().await;
        let [alone, merged] = &server.accepted.take()[..] else {
            panic!("{} alerts", server.requests.get());
        };
        assert_eq!(
            alone.body["new"][0]["what"],
            "The application is not serving."
        );
        assert_eq!(merged.body["new"], json!([]));
        assert_eq!(merged.body["over"], json!(["The disk is full."]));
    });
}
