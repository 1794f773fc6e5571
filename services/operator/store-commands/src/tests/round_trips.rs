//! The calls of the commands that cover many users, buckets or keys.

use super::*;

/// Users with three buckets each. The first bucket of the first user has functions.
fn add_users(mock: &MockNode, count: u64) {
    let numbered = |number: u64| user(number, [1, 2, 3].map(|at| 3 * number + at));
    mock.users.borrow_mut().extend((0..count).map(numbered));
}

fn column(rows: &Value, name: &str) -> Vec<u64> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[name].as_u64().unwrap()).collect()
}

#[test]
fn user_list_reads_a_page_of_footprints_in_one_call() {
    run(async {
        let mock = MockNode::new();
        add_users(&mock, 500);
        let listed = json(&console(&mock), &["user", "list", "--limit", "500"]).await;
        let used = column(&listed["users"], "used_bytes");
        assert_eq!((used[0], &used[1..]), (8_000, &[6_000; 499][..]));
        // The users, two batches of profiles, two pages of buckets, and the functions of the first.
        assert_eq!(mock.call_count.get(), 6);
    });
}

#[test]
fn user_list_has_footprints_beside_an_earlier_release() {
    run(async {
        let mock = MockNode::new();
        mock.has_member_before_0_4.set(true);
        add_users(&mock, 2);
        let listed = json(&console(&mock), &["user", "list"]).await;
        assert_eq!(column(&listed["users"], "used_bytes"), [6_000; 2]);
    });
}

#[test]
fn bucket_details_have_the_last_change_of_the_batched_read() {
    run(async {
        let console = console(&MockNode::new());
        for bucket in ["photos", "music"] {
            text(&console, &["bucket", "create", bucket]).await;
        }
        // The mock does not answer `GetLastChange`.
        let listed = json(&console, &["bucket", "list", "--details"]).await;
        assert_eq!(column(&listed["buckets"], "changed_ms"), [7; 2]);
    });
}

#[test]
fn calls_for_a_page_do_not_grow_with_its_buckets() {
    run(async {
        let mock = MockNode::new();
        let (console, mut counts) = (console(&mock), Vec::new());
        for bucket in ["music", "photos"] {
            text(&console, &["bucket", "create", bucket]).await;
            mock.call_count.set(0);
            json(&console, &["bucket", "list", "--details"]).await;
            let page = json(&console, &["declarations", "buckets", "--shares"]).await;
            assert!(page["buckets"][bucket].is_object());
            counts.push(mock.call_count.get());
        }
        assert_eq!(counts[0], counts[1]);
    });
}

#[test]
fn explain_looks_up_only_the_keys_of_the_bucket_and_those_concurrently() {
    run(async {
        let mock = MockNode::new();
        let (console, mut counts) = (console(&mock), Vec::new());
        text(&console, &["bucket", "create", "photos"]).await;
        for names in [&["a"][..], &["b", "c", "d"]] {
            for name in names {
                text(&console, &["key", "create", name]).await;
            }
            mock.call_count.set(0);
            text(&console, &["explain", "photos/cat.jpg"]).await;
            counts.push(mock.call_count.get());
        }
        assert_eq!(counts[0], counts[1]);
        for name in ["a", "b", "c"] {
            let allow = ["key", "allow", name, "--bucket", "photos", "--read"];
            text(&console, &allow).await;
        }
        mock.call_count.set(0);
        mock.largest_batch.set(0);
        text(&console, &["explain", "photos/cat.jpg"]).await;
        assert_eq!(mock.call_count.get(), counts[0] + 3);
        assert!(mock.largest_batch.get() > 1);
    });
}
