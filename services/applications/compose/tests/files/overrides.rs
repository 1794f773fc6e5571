//! Override files, and files with several documents.

use crate::{assert_contains, file, project, with_files};

#[test]
fn override_is_merged_before_the_keys_are_checked() {
    for (base, keys, expected) in [
        ("ports: ['1:1']", "ports: ['2:2']", "ports: ['1:1', '2:2']"),
        (
            "ports: ['1:1']",
            "ports: !override ['1:2']",
            "ports: ['1:2']",
        ),
        ("devices: [/dev/dri]", "devices: !reset []", ""),
        ("privileged: true", "privileged: false", ""),
        ("command: [a, b]", "command: [c]", "command: c"),
        ("command: a", "command: null", ""),
        ("tmpfs: /a", "tmpfs: /b", "tmpfs: [/a, /b]"),
        (
            "environment: [A=1, B=1]",
            "environment: {B: 2}",
            "environment: [A=1, B=2]",
        ),
        (
            "volumes: ['${A:-/srv}:/a/:ro', 'b:/b']",
            "volumes: [{source: a, target: /a}]",
            "volumes: ['a:/a', 'b:/b']",
        ),
        (
            "healthcheck: {test: [CMD, a], retries: 2}",
            "healthcheck: {test: [CMD, b]}",
            "healthcheck: {test: [CMD, b], retries: 2}",
        ),
    ] {
        let (base, new, expected) = (file(base), file(keys), project(&file(expected)));
        assert_eq!(
            project(&format!("{base}---\n{new}---\n")),
            expected,
            "{keys}"
        );
        let merged = compose::parse(&base, &with_files(&[("compose.override.yaml", &new)]));
        assert_eq!(merged, Ok(expected), "{keys}");
    }
}

#[test]
fn override_removes_a_service() {
    let text = file("") + "  b: {privileged: true}\n---\nservices: {b: !reset null}";
    assert_eq!(project(&text), project(&file("")));
}

#[test]
fn files_are_chosen_as_by_docker_compose() {
    let [a, b, c] = ["user: a", "user: b", "user: c"].map(file);
    let parse = |dotenv: &str| {
        let files = [
            (".env", dotenv),
            ("compose.override.yaml", &a),
            ("docker-compose.override.yml", &b),
            ("more/c.yml", &c),
            ("broken.yml", "a: 1\na: 2"),
        ];
        match compose::parse(&file("user: own"), &with_files(&files)) {
            Ok(all) => format!("{:?} {:?}", all.containers["app"].user, all.warnings),
            Err(error) => error.to_string(),
        }
    };
    for (dotenv, expected) in [
        ("", r#"("a") ["docker-compose.override.yml has no effect"#),
        ("COMPOSE_FILE=compose.yaml", r#"("own") []"#),
        ("COMPOSE_FILE=./compose.yaml:more/c.yml", r#"("c") []"#),
        (
            "COMPOSE_FILE=b.yml",
            r#"("a") ["COMPOSE_FILE has no effect"#,
        ),
        ("COMPOSE_FILE=compose.yaml:../c.yml", "a path of the host"),
        (
            "COMPOSE_FILE=compose.yaml:broken.yml",
            "`broken.yml`: invalid YAML: duplicate key `a` at line 2",
        ),
    ] {
        assert_contains(&parse(dotenv), expected);
    }
}
