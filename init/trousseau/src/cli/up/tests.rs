#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]
use super::*;
use crate::cli::Command;
use crate::cli::tests::parse;
use std::path::Path;

fn options(arguments: &[&str]) -> Result<(up::Options, Option<nodes::Size>), Error> {
    match parse(arguments)? {
        (Some(Command::Up(options)), shared) => options.resolve(&shared),
        _ => panic!("{arguments:?} is not `up`"),
    }
}

fn error(arguments: &[&str]) -> Error {
    options(arguments).map(drop).unwrap_err()
}

fn file(directory: &Path, content: &str) -> String {
    let file = directory.join("my.toml");
    std::fs::write(&file, content).unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn up_without_arguments_has_the_defaults_of_a_host() {
    let (options, size) = options(&[]).unwrap();
    assert_eq!(options.data, Path::new("./trousseau-data"));
    assert_eq!(options.node, NodeConfig::defaults(Platform::Host));
    assert!(size.is_none() && !options.json && options.services.is_empty());
}

#[test]
fn flags_override_the_file_in_any_order() {
    let directory = tempfile::tempdir().unwrap();
    let file = file(
        directory.path(),
        "\u{feff}zone = \"lille\"\r\n[s3]\r\nlisten = \"[::]:80\"\r\nregion = \"eu-west-1\"\r\n",
    );
    for arguments in [
        ["--s3", "127.0.0.1:4000", "--config", &file],
        ["--config", &file, "--s3", "127.0.0.1:4000"],
    ] {
        let (options, _) = options(&arguments).unwrap();
        assert_eq!(
            options.node.s3.listen,
            Some("127.0.0.1:4000".parse().unwrap())
        );
        assert_eq!(options.node.s3.region.as_deref(), Some("eu-west-1"));
        assert_eq!(options.node.zone.as_ref().unwrap().as_str(), "lille");
        assert_eq!(
            options.node.s3.hosts.unwrap(),
            ["localhost", "s3.localhost"]
        );
    }
}

#[test]
fn config_file_error_reports_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = file(directory.path(), "name = \"attic\"\r\nzones = \"home\"\r\n");
    let Error::Failed(what) = error(&["up", "--config", &path]) else {
        panic!("expected an error in the file");
    };
    assert!(
        what.starts_with(&format!("{path}:2: unknown field `zones`")),
        "{what}"
    );
    std::fs::write(&path, b"name = \"a\"\nzone = \"\xff\"\n").unwrap();
    let expected = Error::Failed(format!("{path}:2: not UTF-8"));
    assert_eq!(error(&["--config", &path]), expected);
}

#[test]
fn sections_for_an_appliance_give_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let text = "[network]\ninterface = \"eth0\"\n[clock]\nservers = []\n[s3]\nregion = \"eu\"\n";
    let file = file(directory.path(), text);
    let (options, _) = options(&["--config", &file]).unwrap();
    let warnings = options.node.unused_on_a_host();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("[network]") && warnings[1].starts_with("[clock]"));
}

#[test]
fn secrets_can_come_from_files() {
    let directory = tempfile::tempdir().unwrap();
    let url = file(
        directory.path(),
        "http://user:sesame@10.0.0.5:81/events\r\n",
    );
    let (options, _) = options(&["--webhook", &format!("hook=@{url}")]).unwrap();
    assert_eq!(options.node.webhooks.addresses(), "hook=10.0.0.5:81");
    let Error::Usage(what) = error(&["--join", &format!("@{url}")]) else {
        panic!("expected an error in the arguments");
    };
    assert!(
        what.starts_with("--join: ") && !what.contains("sesame"),
        "{what}"
    );
}

#[test]
fn local_cluster_refuses_single_node_options() {
    let (options, size) = options(&["--nodes", "3", "--zones", "2", "--copies", "2"]).unwrap();
    assert_eq!(size, Some(nodes::Size { nodes: 3, zones: 2 }));
    assert_eq!(options.node.cluster.copies, Some(Copies(2)));
    self::options(&["--nodes", "3", "--web", ":8080"]).unwrap();
    for arguments in [
        ["--nodes", "3", "--name", "attic"],
        ["--nodes", "2", "--copies", "3"],
        ["--nodes", "2", "--zones", "3"],
        ["--nodes", "3", "--web", "127.0.0.1:3902"],
        ["--nodes", "3", "--web", "127.0.0.1:3998"],
    ] {
        std::assert_matches!(error(&arguments), Error::Usage(_));
    }
}

#[test]
fn usual_spellings_of_options_and_addresses_are_understood() {
    let arguments = [
        "--data=d",
        "--webhook=hook=http://10.0.0.5/e",
        "--s3=:4000",
        "--web",
        "localhost:4001",
    ];
    let (options, _) = options(&arguments).unwrap();
    assert_eq!(options.data, Path::new("d"));
    assert_eq!(options.node.webhooks.addresses(), "hook=10.0.0.5:80");
    assert_eq!(options.node.s3.listen, Some("[::]:4000".parse().unwrap()));
    assert_eq!(
        options.node.web.listen,
        Some("127.0.0.1:4001".parse().unwrap())
    );
    for invalid in ["localhost", "host:3900", ":0", "::", ":"] {
        assert!(address(invalid, 3900).is_err(), "{invalid}");
    }
}
