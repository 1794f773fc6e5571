//! Compose files, and the files that they include.

use compose::{PUBLISHED_PORTS_MAX, ProjectContext, SERVICES_MAX};
use container_spec::Source;

const SEED: &str = r#"name: cloud
x-base: &base
  restart: always
  env_file: app.env
services:
  app:
    <<: *base
    image: example.org/app:${TAG:-1}
    command: serve --name "a b"
    ports: ["127.0.0.1:8080:80", "5000-5001:5000-5001/udp"]
    volumes: ["data:/data", "./conf/./app:/etc/app:ro"]
    mem_limit: 256m
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    healthcheck: {test: [CMD, pg_isready], interval: 1m30s}
volumes:
  data:
"#;

/// A project in which every other file has this text.
struct Files<'a>(&'a str);

impl ProjectContext for Files<'_> {
    fn settings(&self) -> compose::Settings {
        compose::Settings::default()
    }

    fn read(&self, path: &str) -> Result<Option<String>, String> {
        assert_confined(path);
        Ok(Some(self.0.into()))
    }

    fn previously_generated(&self, _: &str) -> Option<String> {
        None
    }

    fn random(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }

    fn site_url(&self) -> Option<String> {
        Some("https://a.org".into())
    }
}

/// A zero byte separates the Compose file from the text of the other files.
pub(crate) fn run(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let (text, others) = text.split_once('\0').unwrap_or((&text, ""));
    let Ok(project) = compose::parse(text, &Files(others)) else {
        return false;
    };
    assert!(project.containers.len() <= SERVICES_MAX);
    assert!(project.published_ports().count() <= PUBLISHED_PORTS_MAX);
    project
        .inline_files
        .keys()
        .for_each(|path| assert_confined(path));
    for container in project.containers.values() {
        let mut dependencies = container.depends_on.keys();
        assert!(dependencies.all(|name| project.containers.contains_key(name)));
        for mount in &container.mounts {
            if let Source::Volume(path) | Source::Project(path) = &mount.source {
                assert_confined(path);
            }
        }
    }
    true
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![format!("{SEED}\0TAG=2\nexport A=\"b\\n$TAG\" # c\n").into()]
}

fn assert_confined(path: &str) {
    assert!(
        !path.starts_with('/') && path.split('/').all(|part| part != ".."),
        "{path}"
    );
}
