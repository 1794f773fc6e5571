//! End-to-end tests of pulls from a mock registry on loopback.

mod mock;

use crate::puller::Puller;
use crate::registry::Registry;
use crate::{Credentials, Error, Event, Reference, Settings};
use mock::{MemoryCache, Reply, Repository, Request, Server, digest, reply};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

/// `user:secret`
const BASIC: &str = "Basic dXNlcjpzZWNyZXQ=";

struct Client {
    cache: MemoryCache,
    credentials: Credentials,
    settings: Settings,
    /// The archive members from the last pull. `events` also covers only the last pull.
    members: BTreeMap<String, Vec<u8>>,
    events: Vec<Event>,
}

impl Client {
    fn new() -> Self {
        Self {
            cache: MemoryCache::default(),
            credentials: Credentials::default(),
            settings: Settings {
                ca_file: None,
                authorities: String::new(),
                proxy: None,
                connect: std::sync::Arc::new(|to| std::net::TcpStream::connect(to).map(Into::into)),
                stall_timeout: Duration::from_secs(30),
                retry_delay: Duration::ZERO,
            },
            members: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    fn with_login(server: &Server, password: &str) -> Self {
        let login = json!({"username": "user", "password": password});
        let config = json!({"auths": {&server.address: login}}).to_string();
        let credentials = Credentials::from_docker_config(&config).unwrap();
        Self {
            credentials,
            ..Self::new()
        }
    }

    /// `version` is `:TAG` or `@DIGEST`. Checks the archive's blobs against their names.
    fn pull(&mut self, server: &Server, version: &str) -> Result<String, Error> {
        let name = format!("{}/team/app{version}", server.address);
        let reference: Reference = name.parse().unwrap();
        let file = tempfile::tempfile().unwrap();
        self.events.clear();
        self.members.clear();
        let registry = Registry::new(&reference, &self.credentials, &self.settings);
        let mut report = |event| self.events.push(event);
        let pulled = Puller::new(registry, &self.cache, &mut report).pull(&file)?;
        for entry in tar::Archive::new(&file).entries().unwrap() {
            let (mut entry, mut content) = (entry.unwrap(), Vec::new());
            entry.read_to_end(&mut content).unwrap();
            let mut name = entry.path().unwrap().display().to_string();
            if let Some(digits) = name.strip_prefix("blobs/sha256/") {
                name = format!("sha256:{digits}");
                assert_eq!(name, digest(&content));
            }
            assert!(self.members.insert(name, content).is_none());
        }
        Ok(pulled)
    }

    #[track_caller]
    fn assert_pull_fails(&mut self, server: &Server, version: &str, expected: &str) {
        let error = self.pull(server, version).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    fn warnings(&self) -> usize {
        let is_warning = |event: &&Event| matches!(event, Event::Warning(_));
        self.events.iter().filter(is_warning).count()
    }
}

fn layer() -> Vec<u8> {
    (0..1000u32).map(|at| (at % 251) as u8).collect()
}

fn repository() -> Repository {
    let mut repository = Repository::default();
    repository.add_image("amd64", &[&layer()]);
    repository
}

/// Serves [`repository`], and lets `change` alter the replies for its layer.
fn serve_layer(mut change: impl FnMut(&Request, Reply) -> Reply + Send + 'static) -> Server {
    let repository = repository();
    Server::start(move |request| match repository.answer(request) {
        reply if request.path.ends_with(&digest(&layer())) => change(request, reply),
        reply => reply,
    })
}

#[test]
fn archive_has_the_amd64_image_and_each_layer_once() {
    let mut repository = Repository::default();
    let arm = repository.add_image("arm64", &[b"arm"]);
    let mut newer = repository.add_image("amd64", &[b"avx2"]);
    newer["platform"]["variant"] = "v3".into();
    let image = repository.add_image("amd64", &[&layer(), &[7; 512], &layer()]);
    let inner = repository.add_manifest(&json!({"manifests": [arm, newer, image]}));
    repository.add_manifest(&json!({"manifests": [inner]}));
    let (server, mut client) = (repository.serve(), Client::new());

    assert_eq!(client.pull(&server, ":1").unwrap(), image["digest"]);
    let index: Value = serde_json::from_slice(&client.members["index.json"]).unwrap();
    assert_eq!(index["manifests"][0]["digest"], image["digest"]);
    assert_eq!(index["manifests"][0]["size"], image["size"]);
    assert!(client.members.contains_key("oci-layout"));
    assert_eq!(client.members[&digest(&layer())], layer());
    assert_eq!(client.members.len(), 6);
    let end = Event::Progress {
        done_bytes: 1512,
        total_bytes: 1512,
    };
    assert_eq!((client.events.last(), client.warnings()), (Some(&end), 0));
}

#[test]
fn wrong_platform_is_reported_before_any_layer_is_pulled() {
    let mut repository = Repository::default();
    let entries = ["arm64", "s390x"].map(|name| repository.add_image(name, &[&layer()]));
    repository.add_manifest(&json!({"manifests": entries}));
    let (server, mut client) = (repository.serve(), Client::new());
    client.assert_pull_fails(&server, ":1", "only for: linux/arm64, linux/s390x");
    let single = format!("@{}", entries[0]["digest"].as_str().unwrap());
    client.assert_pull_fails(&server, &single, "linux/amd64, only for: linux/arm64");
    assert!(server.requests(&digest(&layer())).is_empty());
}

#[test]
fn cached_tag_needs_one_request_and_a_cached_digest_none() {
    let mut repository = Repository::default();
    let image = repository.add_image("amd64", &[&layer()]);
    let index = repository.add_manifest(&json!({"manifests": [image]}));
    let (server, mut client) = (repository.serve(), Client::new());
    let first = client.pull(&server, ":1").unwrap();
    assert_eq!(server.requests("").len(), 4);
    assert_eq!(client.pull(&server, ":1").unwrap(), first);
    assert_eq!(server.requests("").len(), 5);
    client.settings.ca_file = Some(crate::access::CaFile::read("/dev/null".into()));
    let pinned = format!(":2@{}", index["digest"].as_str().unwrap());
    assert_eq!(client.pull(&server, &pinned).unwrap(), first);
    assert_eq!(server.requests("").len(), 5);
    client.assert_pull_fails(&server, ":1", "SSL_CERT_FILE: /dev/null: it has no");
}

#[test]
fn damaged_cache_is_repaired_with_a_warning() {
    let (server, mut client) = (repository().serve(), Client::new());
    let pinned = format!("@{}", client.pull(&server, ":1").unwrap());
    let intact = client.cache.entries.borrow().clone();
    let damages: [fn(&mut Vec<u8>); 3] = [|v| v[0] ^= 1, |v| v.truncate(9), |v| v.push(0)];
    for damage in damages {
        client.cache.entries.get_mut().values_mut().for_each(damage);
        client.pull(&server, &pinned).unwrap();
        assert_eq!(client.warnings(), 3);
        assert_eq!(*client.cache.entries.borrow(), intact);
    }
    client.cache.is_broken = true;
    client.pull(&server, &pinned).unwrap();
    assert_eq!((client.warnings(), client.members.len()), (6, 5));
}

#[test]
fn changed_content_is_refused_and_not_cached() {
    let intact = repository();
    let pinned = format!("@{}", digest(&intact.0["1"]));
    let damages: [fn(&mut Vec<u8>); 3] = [|v| v[0] ^= 1, |v| v.truncate(9), |v| v.push(0)];
    for name in intact.0.keys().filter(|name| *name != "1") {
        for damage in damages {
            let (mut repository, mut client) = (intact.clone(), Client::new());
            damage(repository.0.get_mut(name).unwrap());
            client.assert_pull_fails(&repository.serve(), &pinned, &format!("digest of {name}"));
            assert!(!client.cache.entries.borrow().contains_key(name));
        }
    }
    let announces = move |request: &Request| {
        let reply = intact.answer(request);
        reply.with("docker-content-digest", &digest(b"other"))
    };
    Client::new().assert_pull_fails(&Server::start(announces), ":1", "does not match");
}

#[test]
fn unusable_manifests_are_refused_with_the_reason() {
    let check = |change: fn(&mut Value), expected| {
        let mut repository = repository();
        let mut manifest = serde_json::from_slice(&repository.0["1"]).unwrap();
        change(&mut manifest);
        repository.add_manifest(&manifest);
        Client::new().assert_pull_fails(&repository.serve(), ":1", expected);
    };
    check(|m| *m = json!({"schemaVersion": 1}), "schema 2");
    check(|m| *m = json!({"manifests": []}), "lists no image");
    check(|m| *m = "<html>".into(), "response is invalid: manifest");
    check(|m| m["manifests"] = json!([]), "neither");
    check(|m| m["padding"] = " ".repeat(4 << 20).into(), "more than");
    check(|m| m["config"]["mediaType"] = "chart".into(), "type chart");
    check(|m| m["config"]["size"] = 1.into(), "does not match");
    check(|m| m["layers"] = json!([]), "0 layers");
    check(|m| m["layers"][0]["size"] = 1001.into(), "does not match");
    check(|m| m["layers"][0]["size"] = u64::MAX.into(), "64 GiB");
    check(|m| m["layers"][0]["digest"] = "../x".into(), "not SHA-256");

    let mut repository = Repository::default();
    let mut entry = repository.add_image("amd64", &[b"x"]);
    for _ in 0..5 {
        entry = repository.add_manifest(&json!({"manifests": [entry]}));
    }
    Client::new().assert_pull_fails(&repository.serve(), ":1", "nested indexes");
}

#[test]
fn basic_authentication_uses_the_stored_login() {
    let repository = repository();
    let server = Server::start(move |request| match request.header("authorization") {
        Some(BASIC) => repository.answer(request),
        _ => reply(401, "").with("www-authenticate", "Basic realm=\"x\""),
    });
    let mut client = Client::with_login(&server, "secret");
    client.pull(&server, ":1").unwrap();
    assert_eq!(server.requests("").len(), 4);
    Client::with_login(&server, "wrong").assert_pull_fails(&server, ":1", "with the stored login");
    Client::new().assert_pull_fails(&server, ":1", "it needs `docker login 127.0.0.1:");
}

#[test]
fn bearer_token_is_renewed_when_it_expires() {
    let mut issued = 0;
    let tokens = Server::start(move |request| {
        issued += 1;
        match request.header("authorization") {
            None => reply(200, r#"{"token": "anonymous"}"#),
            Some(BASIC) => reply(200, format!(r#"{{"access_token": "t{issued}"}}"#)),
            Some(_) => reply(401, ""),
        }
    });
    let challenge = format!(
        r#"Bearer realm="http://{}/t",service="a b""#,
        tokens.address
    );
    let repository = repository();
    let server = Server::start(move |request| {
        let is_blob = request.path.contains("/blobs/");
        match (request.header("authorization"), is_blob) {
            (Some("Bearer t1"), false) | (Some("Bearer t2"), true) => repository.answer(request),
            _ => reply(401, "").with("www-authenticate", &challenge),
        }
    });
    let mut client = Client::with_login(&server, "secret");
    client.pull(&server, ":1").unwrap();
    let path = "/t?scope=repository%3Ateam%2Fapp%3Apull&service=a%20b";
    assert_eq!(tokens.requests(path).len(), 2);
    Client::with_login(&server, "wrong").assert_pull_fails(&server, ":1", "with the stored login");
    Client::new().assert_pull_fails(&server, ":1", "it needs `docker login");
}

#[test]
fn target_of_a_redirect_gets_no_credentials() {
    let redirect_to = |storage: &Server| {
        let (repository, storage) = (repository(), storage.address.clone());
        Server::start(move |request| match request.path.split_once("/blobs/") {
            _ if request.header("authorization") != Some(BASIC) => reply(401, ""),
            Some(("/moved", name)) => {
                reply(307, "").with("location", &format!("http://{storage}/{name}"))
            }
            Some((_, name)) => reply(302, "").with("location", &format!("/moved/blobs/{name}")),
            None => repository.answer(request),
        })
    };
    let storage = repository().serve();
    let server = redirect_to(&storage);
    let mut client = Client::with_login(&server, "secret");
    client.pull(&server, ":1").unwrap();
    let requests = storage.requests("");
    let headers = requests.iter().map(|one| one.header("authorization"));
    assert_eq!(Vec::from_iter(headers), [None, None]);

    let storage = Server::start(|_| reply(401, "").with("www-authenticate", "Bearer realm=/t"));
    let server = redirect_to(&storage);
    Client::with_login(&server, "secret").assert_pull_fails(&server, ":1", "HTTP status 401");
    assert_eq!(storage.requests("").len(), 1);
}

#[test]
fn error_statuses_are_explained_and_attempts_are_limited() {
    let check = |answer: fn(&Request) -> Reply, expected, requests| {
        let server = Server::start(answer);
        Client::new().assert_pull_fails(&server, ":1", expected);
        assert_eq!(server.requests("").len(), requests, "{expected}");
    };
    let absent = |request: &Request| Repository::default().answer(request);
    check(absent, "does not have team/app:1 (unknown )", 1);
    check(|_| reply(429, ""), "limits the rate of pulls", 5);
    check(|_| reply(429, "").with("retry-after", "60"), "in 60 s", 1);
    check(|_| reply(503, ""), "HTTP status 503", 5);
    check(|_| reply(400, ""), "HTTP status 400", 1);
    check(|_| reply(307, "").with("location", "x"), "redirects", 11);
}

#[test]
fn broken_download_resumes_while_it_makes_progress() {
    let cut = Some(100);
    let server = serve_layer(move |_, reply| Reply { cut, ..reply });
    let mut client = Client::new();
    client.pull(&server, ":1").unwrap();
    assert_eq!(client.warnings(), 9);
    let requests = server.requests(&digest(&layer()));
    assert_eq!(requests[9].header("range"), Some("bytes=900-"));
}

#[test]
fn download_restarts_if_the_server_ignores_ranges() {
    let whole = |cut| Reply {
        cut,
        ..reply(200, layer())
    };
    let mut first = Some(100);
    let server = serve_layer(move |_, _| whole(first.take()));
    Client::new().pull(&server, ":1").unwrap();
    let server = serve_layer(move |_, _| whole(Some(100)));
    Client::new().assert_pull_fails(&server, ":1", "the connection to 127.0.0.1:");
}

#[test]
fn stalled_download_times_out_but_a_slow_one_does_not() {
    let server = serve_layer(|request, reply| match request.header("range") {
        None => Reply {
            cut: Some(100),
            hangs: true,
            ..reply
        },
        Some(_) => Reply {
            pause: Duration::from_millis(600),
            ..reply
        },
    });
    let mut client = Client::new();
    client.settings.stall_timeout = Duration::from_secs(4);
    client.pull(&server, ":1").unwrap();
    let timeout = format!("the connection to {} failed: timed out", server.address);
    let warning = Event::Warning(format!("{timeout}; retrying"));
    assert!(client.events.contains(&warning), "{:?}", client.events);
    assert_eq!(client.warnings(), 1);
}

#[test]
fn loopback_registry_is_reached_without_the_proxy() {
    let proxy = Server::start(|_| reply(502, ""));
    let mut client = Client::new();
    client.settings.proxy = Some(ureq::Proxy::new(&proxy.address).unwrap());
    client.pull(&repository().serve(), ":1").unwrap();
    assert_eq!(client.warnings(), 0);
}
