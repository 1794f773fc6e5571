//! Oversized and random files.

use crate::{Given, assert_contains, file, is_confined, problems, with_files};
use container_spec::Source;
use proptest::prelude::*;

#[test]
fn oversized_files_are_refused() {
    let aliases = (1..30).map(|n| format!("x-{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let wide = format!(
        "x-0: &a {}\nx-1: [{}]",
        "x".repeat(50_000),
        "*a,".repeat(1000)
    );
    let services = (0..33).map(|n| format!("  s{n}: {{image: a}}\n"));
    let nested = format!("user: '{}{}'", "${A:-".repeat(99), "}".repeat(99));
    for (text, reason) in [
        ("#".repeat(compose::FILE_BYTES_MAX + 1), "more than 1048576"),
        (
            "x-0: &a0 x\n".to_owned() + &String::from_iter(aliases),
            "invalid YAML",
        ),
        ("a: &a [*a]".into(), "invalid YAML"),
        ("---\n".repeat(17), "more than 16 files"),
        (wide, "invalid YAML"),
        ("[".repeat(10_000), "invalid YAML"),
        (
            "services:\n".to_owned() + &String::from_iter(services),
            "more than 32 services",
        ),
        (file(&nested), "nested more than 16"),
        (file("user: \"a\\0\""), "NUL"),
        (String::new(), "no service"),
    ] {
        assert_contains(&problems(&text), reason);
    }
}

#[test]
fn variables_cannot_grow_exponentially() {
    let lines = "A=x\n".to_owned() + &"A=$A$A$A$A\n".repeat(40);
    let error = compose::parse(&file(""), &with_files(&[(".env", &lines)])).unwrap_err();
    assert_contains(&error.to_string(), "expands to more than");
}

#[test]
fn forged_project_cannot_name_a_path_of_the_host() {
    let valid = || crate::project(&file("volumes: ['./~a:/a']"));
    for path in ["../a", "a/../..", "/etc", ""] {
        let mut project = valid();
        project.inline_files.insert(path.into(), String::new());
        assert!(!project.is_well_formed(), "{path}");
        let mut project = valid();
        project.containers.insert(path.into(), Default::default());
        assert!(!project.is_well_formed(), "{path}");
        for source in [Source::Project(path.into()), Source::Volume(path.into())] {
            let mut project = valid();
            project.containers.get_mut("app").unwrap().mounts[0].source = source;
            assert!(!project.is_well_formed(), "{path}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn accepted_names_and_paths_are_safe(
        key in "volumes|tmpfs|env_file|links|container_name|ports|command|shm_size|stop_grace_period",
        value in r"(\.\.|[./:~a1 é\n\x1b-]|\$\{A:-|[$}]|:/a|ro|ms){0,7}",
    ) {
        let value = value.replace('\n', "\\n").replace('\x1b', "\\e");
        match compose::parse(&file(&format!("{key}: \"{value}\"")), &Given::default()) {
            Err(error) => prop_assert!(!error.to_string().contains('\x1b')),
            Ok(project) => {
                prop_assert!(project.is_well_formed());
                let app = &project.containers["app"];
                prop_assert!(!app.aliases.iter().any(|name| name.contains(char::is_whitespace)));
                for mount in &app.mounts {
                    prop_assert!(is_confined(mount.target.strip_prefix('/').unwrap()));
                    match &mount.source {
                        Source::Volume(name) => prop_assert!(is_confined(name) && !name.contains('/')),
                        Source::Project(path) => prop_assert!(is_confined(path)),
                        _ => {}
                    }
                }
            }
        }
    }

    #[test]
    fn quoted_values_survive_an_environment_file(value in "[a$'\"#= \\\\\n{}é]{0,12}") {
        let quoted = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        let line = format!("A=\"{quoted}\"");
        let project = compose::parse(&file("environment: [B=$A]"), &with_files(&[(".env", &line)]));
        prop_assert_eq!(&project.unwrap().containers["app"].environment["B"], &value);
    }

    #[test]
    fn random_text_gives_a_project_or_a_problem(
        yaml in "(<<|!reset |!override |[-:&*!a\\[\\]{},'\"|> \n]){0,16}",
        dotenv in "[A=$'\"#{}: \\\\\né-]{0,16}",
    ) {
        match compose::parse(&(file("") + "x-a: " + &yaml), &with_files(&[(".env", &dotenv)])) {
            Ok(project) => prop_assert_eq!(project.containers.len(), 1),
            Err(error) => prop_assert!(!error.problems.is_empty()),
        }
    }
}
