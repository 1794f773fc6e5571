//! `!reset`, `!override` and other YAML tags.

use crate::{assert_contains, file, problems, project, with_files};

#[test]
fn tagged_keys_are_not_inherited() {
    let (port, variables) = ("ports: ['1:1']", "environment: {A: 1, B: 2}");
    for (base, keys, expected) in [
        (port, "ports: ['2:2']", "ports: ['1:1', '2:2']"),
        (port, "ports: !reset []", ""),
        (port, "ports: !reset null", ""),
        (port, "ports: !reset ['2:2']", ""),
        (port, "ports: !override ['2:2']", "ports: ['2:2']"),
        (port, "x-a: &a {ports: !reset []}, <<: *a", ""),
        (port, "x-a: &a !override [], ports: *a", ""),
        ("", "<<: {ports: ['1:1']}, ports: !reset []", ""),
        ("privileged: true", "privileged: !override false", ""),
        ("user: a", "user: !reset ", ""),
        ("user: a", "user: !!str 1", "user: 1"),
        (
            variables,
            "environment: {A: !reset ''}",
            "environment: [B=2]",
        ),
        (
            variables,
            "environment: !override {3: 3}",
            "environment: [3=3]",
        ),
        ("environment: [A=1]", "environment: {A: !reset ''}", ""),
    ] {
        // The tags are in the service itself, and then in the middle of a chain.
        for (own, middle) in [(keys, ""), ("", keys)] {
            let bases = format!("services: {{a: {{{base}}}, b: {{extends: a, {middle}}}}}");
            let text = file(&format!("extends: {{file: b.yml, service: b}}, {own}"));
            let merged = compose::parse(&text, &with_files(&[("b.yml", &bases)]));
            assert_eq!(merged, Ok(project(&file(expected))), "{keys}");
        }
    }
}

#[test]
fn unknown_and_misplaced_tags_are_refused() {
    for (keys, problem) in [
        ("ports: !rest []", "unknown tag `!rest`"),
        ("ports: !!reset []", "unknown tag"),
        ("command: [!secret a]", "unknown tag `!secret`"),
        ("ports: [!reset '1:1']", "must follow a key"),
        ("!reset ports: []", "must follow a key"),
    ] {
        assert_contains(&problems(&file(keys)), problem);
    }
}
