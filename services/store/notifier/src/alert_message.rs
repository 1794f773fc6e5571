//! The content of an alert: the differences between the reported findings and the current ones.

use events::UNCHECKED;
use protocol::monitor::{Finding, Findings};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The maximum length of the headline in a subject line. Longer ones are truncated.
const HEADLINE_CHARS_MAX: usize = 160;

/// The findings already reported to the receiver, by subject.
pub(crate) type Reported = BTreeMap<String, ReportedFinding>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportedFinding {
    level: String,
    what: String,
}

/// Converts findings to the form in which they are remembered as reported.
pub(crate) fn into_reported(findings: Findings) -> Reported {
    let findings = findings.findings.into_iter();
    let reported = findings.map(|item| {
        let (level, what) = (item.level, item.what);
        (item.subject, ReportedFinding { level, what })
    });
    reported.collect()
}

/// Replaces the report of a failing `monitor`. All subjects are unchecked.
pub(crate) fn no_report(node: &str, why: &str) -> Findings {
    Findings {
        node: node.into(),
        summary: String::new(),
        findings: vec![Finding {
            level: "degraded".into(),
            what: format!("New problems raise no alerts, because monitor fails: {why}."),
            todo: "Check `trousseau status` and `trousseau logs _monitor` on the nodes that send alerts.".into(),
            subject: UNCHECKED.into(),
        }],
        is_incomplete: true,
    }
}

/// Adds the reported findings that could not be checked, so that they do not count as resolved.
/// `gone` has the reported subjects that an earlier report has shown to be resolved.
pub(crate) fn keep_unchecked(reported: &Reported, gone: &mut Vec<String>, now: &mut Findings) {
    let was_gone = std::mem::take(gone);
    for (subject, before) in reported {
        let subjects = || now.findings.iter().map(|item| &item.subject);
        if subjects().any(|other| other == subject) {
            continue;
        }
        let mut prefixes = subjects().filter_map(|other| other.strip_prefix(UNCHECKED));
        let is_unchecked = prefixes.any(|prefix| subject.starts_with(prefix))
            || (now.is_incomplete && !subject.starts_with(UNCHECKED));
        if !is_unchecked || was_gone.contains(subject) {
            gone.push(subject.clone());
        } else {
            now.findings.push(Finding {
                level: before.level.clone(),
                what: before.what.clone(),
                todo: String::new(),
                subject: subject.clone(),
            });
        }
    }
}

/// One alert, for webhooks and for mail.
pub(crate) struct Message {
    pub(crate) json: String,
    /// One line without control characters.
    pub(crate) subject: String,
    pub(crate) text: String,
}

/// The message about the differences between reported and current findings; `None` if there are
/// none. Subject and text begin with the most serious new finding, or else with a resolved one.
pub(crate) fn message(reported: &Reported, now: &Findings) -> Option<Message> {
    let is_new = |item: &&Finding| {
        let before = reported.get(&item.subject);
        before.is_none_or(|before| before.level != item.level)
    };
    let (new, open): (Vec<&Finding>, Vec<&Finding>) = now.findings.iter().partition(is_new);
    let is_resolved = |subject: &str| now.findings.iter().all(|item| item.subject != subject);
    let resolved = reported.iter().filter(|(subject, _)| is_resolved(subject));
    let resolved: Vec<&str> = resolved.map(|(_, finding)| finding.what.as_str()).collect();
    if new.is_empty() && resolved.is_empty() {
        return None;
    }
    let describe = |Finding { what, todo, .. }: &&Finding| match todo.is_empty() {
        true => printable(what),
        false => format!("{}\n  -> {}", printable(what), printable(todo)),
    };
    let labelled = |label: &str, sentence: &str| format!("{label}: {}", printable(sentence));
    let paragraphs: Vec<String> = (new.iter().map(describe))
        .chain(resolved.iter().map(|what| labelled("Resolved", what)))
        .chain(open.iter().map(|item| labelled("Still open", &item.what)))
        .chain((!now.summary.is_empty()).then(|| labelled("Stored data", &now.summary)))
        .collect();
    let safe = now.findings.is_empty();
    let all_clear = if safe { "All clear. " } else { "" };
    let body = format!("{all_clear}{}", paragraphs.join("\n\n"));
    let node = printable(&now.node);
    let text = format!("Trousseau, as {node} sees it: {body}\n");
    let others = other_findings(new.len(), resolved.len(), open.len());
    let subject = format!("Trousseau, {node}: {}{others}", headline(&body));
    let new = new
        .iter()
        .map(|item| json!({"level": item.level, "what": item.what, "do": item.todo}));
    let json = json!({
        "subject": subject, "text": text, "node": now.node, "summary": now.summary, "safe": safe,
        "new": new.collect::<Vec<_>>(), "over": resolved,
    });
    Some(Message {
        json: json.to_string(),
        subject,
        text,
    })
}

/// The first line of a text, shortened.
fn headline(text: &str) -> String {
    let mut letters = text.lines().next().unwrap_or_default().chars();
    let mut line: String = letters.by_ref().take(HEADLINE_CHARS_MAX).collect();
    line.extend(letters.next().map(|_| '…'));
    line
}

/// Summarizes how many findings the message has besides its headline.
fn other_findings(new: usize, resolved: usize, open: usize) -> String {
    let counts = match new {
        0 => vec![(resolved.saturating_sub(1), "more resolved")],
        _ => vec![(new - 1, "more new"), (resolved, "resolved")],
    };
    let counts = counts.into_iter().chain([(open, "still open")]);
    let counts = counts.filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts
        .map(|(count, kind)| format!("{count} {kind}"))
        .collect();
    match counts.is_empty() {
        true => String::new(),
        false => format!(" ({})", counts.join(", ")),
    }
}

/// Replaces control characters. Findings quote names and responses of other hosts, which must not
/// inject lines or escape sequences.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use serde_json::Value;

    fn findings(all: &[(&str, &str)]) -> Findings {
        let finding = |(subject, level): &(&str, &str)| Finding {
            subject: (*subject).into(),
            level: (*level).into(),
            what: format!("What of {subject}."),
            todo: "Do it.".into(),
        };
        Findings {
            node: "n1".into(),
            summary: "So it is.".into(),
            findings: all.iter().map(finding).collect(),
            is_incomplete: false,
        }
    }

    fn reported(all: &[(&str, &str)]) -> Reported {
        into_reported(findings(all))
    }

    #[test]
    fn unchecked_findings_stay_open() {
        let before = reported(&[("certificate a", "note"), ("disk", "note")]);
        let partial = findings(&[("unchecked certificate ", "note")]);
        for (mut now, counts) in [
            (no_report("n1", "lost"), "(2 still open)"),
            (partial, "(1 resolved, 1 still open)"),
        ] {
            let mut next = now.clone();
            keep_unchecked(&before, &mut Vec::new(), &mut now);
            assert!(message(&before, &now).unwrap().subject.ends_with(counts));
            let sent = into_reported(now);
            keep_unchecked(&sent, &mut Vec::new(), &mut next);
            assert!(message(&sent, &next).is_none());
        }
    }

    #[test]
    fn incomplete_report_resolves_nothing() {
        let before = reported(&[("disk", "note")]);
        let mut gone = Vec::new();
        // The last report does not bring back what the second one has resolved.
        for (is_incomplete, is_resolved) in [(true, false), (false, true), (true, true)] {
            let mut now = Findings {
                is_incomplete,
                ..findings(&[])
            };
            keep_unchecked(&before, &mut gone, &mut now);
            assert_eq!(message(&before, &now).is_some(), is_resolved);
        }
    }

    #[test]
    fn only_differences_are_reported() {
        let check =
            |before: &[(&str, &str)], now: &[(&str, &str)], new: &[&str], resolved: &[&str]| {
                let message = message(&reported(before), &findings(now));
                let Some(message) = message else {
                    assert!(new.is_empty() && resolved.is_empty());
                    return;
                };
                let message: Value = serde_json::from_str(&message.json).unwrap();
                let descriptions = |list: &Value, field: Option<&str>| {
                    let all = list.as_array().unwrap().iter();
                    let what = all.map(|item| {
                        field
                            .map_or(item, |field| &item[field])
                            .as_str()
                            .unwrap()
                            .to_owned()
                    });
                    what.collect::<Vec<_>>()
                };
                assert_eq!(descriptions(&message["new"], Some("what")), new);
                assert_eq!(descriptions(&message["over"], None), resolved);
                assert_eq!(message["safe"], now.is_empty());
                let text = message["text"].as_str().unwrap();
                assert!(
                    new.iter().chain(resolved).all(|what| text.contains(what)),
                    "{text}"
                );
            };
        let silent = ("silent n2", "degraded");
        check(&[], &[], &[], &[]);
        check(&[silent], &[silent], &[], &[]);
        check(&[], &[silent], &["What of silent n2."], &[]);
        check(&[silent], &[], &[], &["What of silent n2."]);
        // A finding escalates; then one finding replaces another.
        check(
            &[("room n1", "note")],
            &[("room n1", "degraded")],
            &["What of room n1."],
            &[],
        );
        check(
            &[silent],
            &[("leaders", "out of reach")],
            &["What of leaders."],
            &["What of silent n2."],
        );
    }

    #[test]
    fn subject_and_first_line_state_the_finding() {
        let check = |before: &[(&str, &str)], now: &[(&str, &str)], expected: &str| {
            let message = message(&reported(before), &findings(now)).unwrap();
            assert_eq!(message.subject, format!("Trousseau, n1: {expected}"));
            let first = message.text.lines().next().unwrap();
            let first = first.strip_prefix("Trousseau, as n1 sees it: ").unwrap();
            assert!(expected.starts_with(first), "{first}");
            assert!(message.text.ends_with("\nStored data: So it is.\n"));
        };
        let (site, disk, zone) = (("site", "safe"), ("disk", "degraded"), ("zone", "at risk"));
        check(&[], &[site], "What of site.");
        check(&[disk], &[disk, site], "What of site. (1 still open)");
        check(&[], &[zone, disk, site], "What of zone. (2 more new)");
        check(&[disk], &[site], "What of site. (1 resolved)");
        check(
            &[disk, site],
            &[disk],
            "Resolved: What of site. (1 still open)",
        );
        check(&[site], &[], "All clear. Resolved: What of site.");
        check(
            &[disk, site],
            &[],
            "All clear. Resolved: What of disk. (1 more resolved)",
        );
    }

    #[test]
    fn control_characters_are_replaced_and_the_subject_is_short() {
        let name = format!("a\r\nBcc: x@example.org\u{1b}[2J{}", "é".repeat(2_000));
        let message = message(
            &Reported::new(),
            &findings(&[(&name, "safe"), ("b", "safe")]),
        )
        .unwrap();
        assert!(!message.subject.contains(char::is_control));
        assert!(message.subject.ends_with("é… (1 more new)"));
        assert!(message.subject.chars().count() < 200);
        assert!(
            message
                .text
                .contains("a\u{fffd}\u{fffd}Bcc: x@example.org\u{fffd}[2J")
        );
    }
}
