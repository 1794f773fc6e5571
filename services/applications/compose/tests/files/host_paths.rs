//! `--map-path`.

use crate::{Given, assert_contains, file};
use container_spec::Source;

#[test]
fn nearest_mapping_replaces_a_host_path() {
    let given = Given {
        mapped_paths: &[
            ("/srv", "all"),
            ("/srv/db", "db"),
            ("~", "home"),
            ("../a", "./b"),
        ],
        ..Given::default()
    };
    let parse = |path| compose::parse(&file(&format!("volumes: ['{path}:/a']")), &given);
    for (path, expected) in [
        ("/srv/", Source::Volume("all".into())),
        ("/srv//db/x", Source::Volume("db/x".into())),
        ("/srv/db2", Source::Volume("all/db2".into())),
        ("$HOME/.config", Source::Volume("home/.config".into())),
        ("./../a/c", Source::Project("b/c".into())),
    ] {
        let project = parse(path).unwrap();
        assert!(project.is_well_formed());
        assert_eq!(project.containers["app"].mounts[0].source, expected);
        assert_eq!(project.warnings.len(), 3, "the other mappings are unused");
    }
    for (path, problem) in [
        ("/srv2/data", "`--map-path '/srv2/data=srv2-data'`"),
        ("/srv/../etc", "a path of the host"),
        ("/srv/docker.sock", "the Docker socket"),
    ] {
        assert_contains(&parse(path).unwrap_err().to_string(), problem);
    }
}

#[test]
fn mapping_cannot_lead_to_the_host() {
    assert_eq!(
        compose::path_mapping("/a//b/=c"),
        Ok(("/a/b".into(), "c".into()))
    );
    for text in ["/a", "a=b", "/a=", "/a=/b", "/a=./../b", "/a=.project"] {
        assert!(compose::path_mapping(text).is_err(), "{text}");
    }
}
