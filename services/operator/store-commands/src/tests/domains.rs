//! Tests of the lists of domains and certificates.

use super::*;
use protocol::metadata::{VaultEntry, VaultSecret};
use serde_json::json;
use stored_certificates::{StoredCertificate, entry_name};

const COUNT: usize = 5_001;

fn add_claim(mock: &MockNode, domain: &str, site: &str) {
    let claim = json!({"domain": domain, "site": site, "proof": "trousseau-proof=0"});
    let entry = VaultEntry {
        name: format!("domain//{domain}"),
        revision: 1,
        value: claim.to_string().into_bytes(),
        due_ms: None,
        secret: VaultSecret::Hidden,
    };
    mock.vault.borrow_mut().insert(entry.name.clone(), entry);
}

fn add_certificate(mock: &MockNode, host: &str, until_ms: u64) {
    let stored = StoredCertificate {
        until_ms,
        ..StoredCertificate::requested(host)
    };
    let entry = stored.to_entry(entry_name(host), 1, None, vec![]).unwrap();
    mock.vault.borrow_mut().insert(entry.name.clone(), entry);
}

#[test]
fn long_lists_are_complete_without_a_call_for_each_row() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for number in 0..COUNT {
            let domain = format!("www.{number}.net");
            add_claim(&mock, &domain, "blog");
            add_certificate(&mock, &domain, 0);
        }
        for group in ["domain", "certificate"] {
            let rows = json(&console, &[group, "list"]).await;
            assert_eq!(rows.as_array().unwrap().len(), COUNT);
        }
        assert!(mock.call_count.get() < 100, "{}", mock.call_count.get());
    });
}

#[test]
fn long_list_of_domains_has_the_rows_of_a_short_one() {
    run(async {
        let mock = MockNode::new();
        let console = console(&mock);
        for number in 0..100 {
            add_claim(&mock, &format!("www.{number}.net"), "blog");
        }
        for domain in ["a.org", "b.org", "c.d.org", "e.org", "f.org", "g.org"] {
            json(&console, &["bucket", "create", domain]).await;
            add_claim(&mock, domain, domain);
        }
        add_claim(&mock, "e.org", "another-site");
        for host in ["a.org", "*.d.org", "e.org", "g.org"] {
            add_certificate(&mock, host, runtime::unix_ms() + 3_600_000);
        }
        for host in ["b.org", "c.d.org"] {
            add_certificate(&mock, host, 0);
        }
        let short = json(&console, &["domain", "list", "--search", ".org"]).await;
        let short = short.as_array().unwrap();
        let states = short.iter().map(|row| row["certificate"].as_str().unwrap());
        let expected = ["valid", "ordering", "valid", "none", "none", "valid"];
        assert_eq!(Vec::from_iter(states), expected);
        let long = json(&console, &["domain", "list"]).await;
        assert_eq!(long.as_array().unwrap()[..short.len()], short[..]);
    });
}
