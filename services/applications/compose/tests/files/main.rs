//! Tests that parse Compose files and check the resulting projects or problems.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "tests: a panic is the failure"
)]

mod host_paths;
mod hostile;
mod networks;
mod overrides;
mod services;
mod tags;
mod variables;

use compose::{Project, ProjectContext, Settings};
use container_spec::Container;
use std::cell::Cell;

type Pairs<'a> = &'a [(&'a str, &'a str)];

#[derive(Default)]
struct Given<'a> {
    variables: Pairs<'a>,
    mapped_paths: Pairs<'a>,
    has_shared_network: bool,
    files: Pairs<'a>,
    kept: Pairs<'a>,
    site_url: Option<&'a str>,
    random_state: Cell<u64>,
}

fn find(pairs: Pairs<'_>, name: &str) -> Option<String> {
    let (_, value) = pairs.iter().find(|(key, _)| *key == name)?;
    Some((*value).to_owned())
}

impl ProjectContext for Given<'_> {
    fn settings(&self) -> Settings {
        let map = |pairs: Pairs<'_>| {
            pairs
                .iter()
                .map(|(k, v)| ((*k).into(), (*v).into()))
                .collect()
        };
        Settings {
            file_name: "compose.yaml".into(),
            application: "wiki".into(),
            mapped_paths: map(self.mapped_paths),
            has_shared_network: self.has_shared_network,
            variables: map(self.variables),
            supplied: Vec::new(),
        }
    }

    fn read(&self, path: &str) -> Result<Option<String>, String> {
        assert!(is_confined(path), "{path}");
        Ok(find(self.files, path))
    }

    fn previously_generated(&self, name: &str) -> Option<String> {
        find(self.kept, name)
    }

    fn random(&self, bytes: &mut [u8]) {
        for byte in bytes {
            let state = self.random_state.get().wrapping_mul(6364136223846793005) + 1;
            self.random_state.set(state);
            *byte = state.to_be_bytes()[0];
        }
    }

    fn site_url(&self) -> Option<String> {
        self.site_url.map(str::to_owned)
    }
}

fn is_confined(path: &str) -> bool {
    path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

fn with_files(files: Pairs<'_>) -> Given<'_> {
    Given {
        files,
        ..Given::default()
    }
}

/// A file with the service `app`, which has these additional keys in flow style.
fn file(keys: &str) -> String {
    format!("services:\n  app: {{image: app, {keys}}}\n")
}

fn project(text: &str) -> Project {
    let project = compose::parse(text, &Given::default()).unwrap();
    assert!(project.is_well_formed());
    project
}

fn with_shared_network(text: &str) -> Project {
    let given = Given {
        has_shared_network: true,
        ..Given::default()
    };
    compose::parse(text, &given).unwrap()
}

fn container(keys: &str) -> Container {
    project(&file(keys)).containers.remove("app").unwrap()
}

fn problems(text: &str) -> String {
    let error = compose::parse(text, &Given::default()).unwrap_err();
    error.to_string()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in: {text}");
}
