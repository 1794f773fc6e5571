//! Tests of the keys in a service definition.

use crate::{assert_contains, container, file, problems, project, with_files};
use container_spec::{Condition, HealthCheck, Restart, Source};

fn args(words: &[&str]) -> Option<Vec<String>> {
    Some(words.iter().map(ToString::to_string).collect())
}

fn mounts(container: &container_spec::Container) -> Vec<(&str, Source, bool)> {
    let mounts = container.mounts.iter();
    mounts
        .map(|m| (m.target.as_str(), m.source.clone(), m.is_read_only))
        .collect()
}

#[test]
fn settings_reach_the_container() {
    let project = project(&file(
        "user: '1:2', group_add: [mail, 44], working_dir: /srv, hostname: box, init: yes, \
         read_only: true, shm_size: 1.5gb, ulimits: {nofile: {soft: 9, hard: 10}}, \
         stop_signal: SIGINT, stop_grace_period: 1m30s, mem_limit: 64M, restart: 'on-failure:3', \
         cap_drop: [all], security_opt: ['no-new-privileges=true'], \
         privileged: false, devices: [], cap_add: [cap_chown], labels: [$UNUSED], x-note: 1",
    ));
    let expected = container_spec::Container {
        image: "app".into(),
        user: Some("1:2".into()),
        groups: vec!["mail".into(), "44".into()],
        privileges: container_spec::Privileges {
            dropped: ["ALL".into()].into(),
            added: ["CHOWN".into()].into(),
            no_new_privileges: true,
        },
        directory: Some("/srv".into()),
        hostname: Some("box".into()),
        has_init: true,
        is_read_only: true,
        shm_bytes: Some(3 << 29),
        open_files: Some(9),
        stop_signal: Some("SIGINT".into()),
        stop_timeout_ms: Some(90_000),
        restart: Restart::OnFailure,
        ..Default::default()
    };
    assert_eq!(project.containers["app"], expected);
    assert_eq!(project.memory_bytes["app"], 64 << 20);
    assert_eq!(project.warnings, [""; 0]);
}

#[test]
fn deploy_sets_memory_and_restart() {
    let keys = "deploy: {restart_policy: {delay: 1s}, resources: {limits: {memory: 1G}}}";
    assert_eq!(container(keys).restart, Restart::Always);
    assert_eq!(project(&file(keys)).memory_bytes["app"], 1 << 30);
}

#[test]
fn commands_are_split_as_by_a_shell() {
    let app = container(r#"entrypoint: '', command: 'sh -c "echo $$A" b\ c'"#);
    assert_eq!(app.entrypoint, args(&[]));
    assert_eq!(app.command, args(&["sh", "-c", "echo $A", "b c"]));
    assert_eq!(
        container("command: [a b, 1, '']").command,
        args(&["a b", "1", ""])
    );
    assert_eq!(container("command: null").command, None);
}

#[test]
fn all_health_check_forms_are_supported() {
    let check = |keys| container(&format!("healthcheck: {{{keys}}}")).health_check;
    assert_eq!(check("test: a b").command, args(&["/bin/sh", "-c", "a b"]));
    assert_eq!(check("test: [CMD-SHELL, a b]"), check("test: a b"));
    assert_eq!(check("test: [CMD, a, b]").command, args(&["a", "b"]));
    assert_eq!(check("test: [NONE]").command, args(&[]));
    assert_eq!(check("disable: true").command, args(&[]));
    let expected = HealthCheck {
        interval_ms: Some(1500),
        timeout_ms: Some(250),
        retries: Some(4),
        ..HealthCheck::default()
    };
    assert_eq!(
        check("interval: 1.5s, timeout: 250ms, start_period: 0s, retries: 4"),
        expected
    );
}

#[test]
fn ports_are_published_only_with_a_host_port() {
    let project = project(&file(
        "expose: [9/udp], ports: [70, '127.0.0.1::71', 2222:22, '[::1]:53:53/udp', \
         '127.0.0.1:80-81:90-91', {target: 5, published: '6-8', protocol: udp}]",
    ));
    let published = project.published_ports();
    let published: Vec<_> = published
        .map(|p| format!("{}>{}", p.address, p.inner))
        .collect();
    assert_eq!(
        published.join(" "),
        "0.0.0.0:6>5/udp 0.0.0.0:2222>22 127.0.0.1:80>90 127.0.0.1:81>91 [::1]:53>53/udp"
    );
    let ports = project.containers["app"].ports.iter();
    let ports: Vec<_> = ports.map(ToString::to_string).collect();
    assert_eq!(ports.join(" "), "5/udp 9/udp 22 53/udp 70 71 90 91");
}

#[test]
fn all_volume_sources_are_supported() {
    let app = container(
        "tmpfs: '/h:size=1k,mode=1777', volumes: [/b/, 'db:/a:ro,z', ./x/./y/:/c, /folder:/d, \
         '${DATA}/db:/e', $PWD/f:/f, /etc/localtime:/etc/localtime:ro, \
         {type: tmpfs, target: /g}]",
    );
    let expected = [
        ("/a", Source::Volume("db".into()), true),
        ("/b", Source::Volume("app-07d66407b49cd414".into()), false),
        ("/c", Source::Project("x/y".into()), false),
        ("/d", Source::Folder, false),
        ("/e", Source::Project("DATA/db".into()), false),
        ("/f", Source::Project("f".into()), false),
        ("/g", Source::Memory(None), false),
        ("/h", Source::Memory(Some(1024)), false),
    ];
    assert_eq!(mounts(&app), expected);
}

#[test]
fn configs_secrets_and_inline_files_are_mounted() {
    let text = file(
        "secrets: [key, {source: db, target: password}], configs: [motd], \
         volumes: [{type: bind, source: ./run.sh, target: /x, content: 'echo $1 $A'}]",
    ) + "secrets: {key: {file: ./key.pem}, db: {environment: A}}\n\
         configs: {motd: {content: 'is $A'}}";
    let project = compose::parse(&text, &with_files(&[("key.pem", ""), (".env", "A=a")])).unwrap();
    let path = |path: &str| Source::Project(path.into());
    let expected = [
        ("/motd", path(".inline/configs/motd"), true),
        ("/run/secrets/key", path("key.pem"), true),
        ("/run/secrets/password", path(".inline/secrets/db"), true),
        ("/x", path("run.sh"), false),
    ];
    assert_eq!(mounts(&project.containers["app"]), expected);
    assert_eq!(project.inline_files[".inline/configs/motd"], "is a");
    assert_eq!(project.inline_files[".inline/secrets/db"], "a");
    assert_eq!(project.inline_files["run.sh"], "echo $1 $A");
    assert_contains(&problems(&text), "secrets: `key.pem` does not exist");
}

#[test]
fn services_refer_to_each_other() {
    let project = crate::with_shared_network(
        "name: shop
services:
  app:
    image: app
    links: ['db:sql']
    volumes_from: ['db:ro']
    network_mode: service:job
    expose: [80]
    depends_on:
      db: {condition: service_healthy}
      job: {condition: service_completed_successfully}
      debug: {condition: service_started, required: false}
  job: {image: job, exclude_from_hc: true, expose: [80]}
  debug: {image: debug, profiles: [tools], privileged: true}
  db:
    image: db
    exclude_from_hc: true
    container_name: shop_db
    networks: {back: {aliases: [store]}}
    volumes: ['data:/data']",
    );
    assert_eq!(project.name.as_deref(), Some("shop"));
    let [app, db, job] = ["app", "db", "job"].map(|name| &project.containers[name]);
    let conditions = [
        ("db".into(), Condition::Healthy),
        ("job".into(), Condition::Completed),
    ];
    assert_eq!(app.depends_on, conditions.into());
    assert_eq!(
        mounts(app),
        [("/data", Source::Volume("data".into()), true)]
    );
    assert_eq!(Vec::from_iter(&db.aliases), ["shop_db", "sql", "store"]);
    assert_eq!(db.health_check.command, None);
    assert_eq!(job.health_check.command, args(&[]));
    let warnings = [
        "services.debug.profiles: the service is left out; `--env COMPOSE_PROFILES=tools` includes it",
        "app and job both declare port 80, but only one can listen on it",
        "networks: no isolation: all containers of the application share one network",
    ];
    assert_eq!(project.warnings, warnings);
}

#[test]
fn anchors_and_extends_merge_definitions() {
    let text = "\u{feff}x-base: &base {image: old, user: me}\r
services:\r
  one: {<<: *base, image: new, extends: {file: b.yml, service: b}, environment: [A=1, B=1]}\r
  two: {extends: one, environment: {B: 2}, volumes: ['two:/v']}\r\n";
    let base = [("b.yml", "services: {b: {init: true, volumes: ['b:/v']}}")];
    let two = &compose::parse(text, &with_files(&base)).unwrap().containers["two"];
    assert_eq!((&*two.image, two.user.as_deref()), ("new", Some("me")));
    assert!(two.has_init);
    assert_eq!(Vec::from_iter(two.environment.values()), ["1", "2"]);
    assert_eq!(mounts(two), [("/v", Source::Volume("two".into()), false)]);
}

#[test]
fn umbrel_proxy_sets_the_web_port_and_aliases() {
    let proxy = "  app_proxy: {environment: {APP_HOST: notes_app_1, APP_PORT: 8080}}";
    let project = project(&(file("volumes: ['${APP_DATA_DIR}/a.conf:/a']") + proxy));
    let source = &project.containers["app"].mounts[0].source;
    assert_eq!(*source, Source::Project("a.conf".into()));
    assert_eq!(
        (project.web_port, project.containers.len()),
        (Some(8080), 1)
    );
    assert!(project.containers["app"].aliases.contains("notes_app_1"));
}

#[test]
fn keys_are_refused_by_name_with_the_reason() {
    for (keys, reason) in [
        ("privileged: true", "refused: it grants all rights"),
        ("network_mode: host", "refused: a container has no access"),
        ("pid: host", "refused: a container shares no namespace"),
        ("gpus: all", "refused: a container gets no device"),
        ("runtime: nvidia", "refused: `nvidia`"),
        ("cap_add: [net_admin]", "capability NET_ADMIN"),
        ("cap_drop: [chwon]", "unknown capability `CHWON`"),
        ("security_opt: [no-new-privileges=on]", "true or false"),
        (
            "deploy: {resources: {reservations: {devices: [{}]}}}",
            "no device",
        ),
        ("deploy: {replicas: 2}", "2 replicas"),
        ("platform: linux/arm64", "only linux/amd64"),
        (
            "volumes: ['/var/run/docker.sock:/s:ro']",
            "the Docker socket",
        ),
        (
            "volumes: ['$SOCKET:/var/run/docker.sock']",
            "the Docker socket",
        ),
        ("volumes: ['/srv:/srv']", "`--folder`"),
        ("volumes: ['~/x:/x']", "a path of the host"),
        ("volumes: ['./a/../../x:/x']", "a path of the host"),
        ("volumes: ['.:/x']", "the whole directory"),
        ("volumes: ['a:/x/../y']", "without `..`"),
        ("volumes: ['a b:/x']", "not a valid name"),
        ("env_file: /etc/shadow", "a path of the host"),
        ("env_file: a.env", "`a.env` does not exist"),
        ("container_name: \"a\\n1.2.3.4 b\"", "not a valid name"),
        ("ports: ['1-2049:1-2049']", "more than 2048 published ports"),
        ("ports: ['1-2:1-3']", "differ in length"),
        ("ports: ['1:2', '1:3']", "published twice"),
        ("ports: ['$PORT:$PORT']", "(PORT is not set)"),
        ("ports: [65536]", "not a port"),
        ("expose: [1-65535]", "more than 4096 ports"),
        ("healthcheck: {interval: 5}", "not a duration"),
        ("healthcheck: {tset: x}", "unknown key `tset`"),
        ("command: a 'b", "a quote is not closed"),
        ("depends_on: [db]", "`db` does not exist"),
        ("extends: app", "a cycle"),
    ] {
        let key = keys.split(':').next().unwrap();
        let problems = problems(&file(keys));
        assert_contains(&problems, &format!("services.app.{key}: "));
        assert_contains(&problems, reason);
    }
}

#[test]
fn one_run_lists_all_problems() {
    let text = "service: {}
services:
  a: {build: ., imgae: a, depends_on: [b]}
  b: {image: '${IMAGE:?choose one}', depends_on: [a], cap_add: [SYS_ADMIN, SYS_TIME]}
  ../c: {}";
    let expected = "unknown key `service`
services.a.build: not supported: building; build the image, and name it in `image`
services.a: unknown key `imgae`
services.b.image: set the required variable with `--env IMAGE=VALUE` or in `.env` (choose one)
services.b.cap_add: refused: no container gets the capability SYS_ADMIN
services.b.cap_add: refused: no container gets the capability SYS_TIME
services.../c.image: it is missing
services.../c: `../c` is not a valid name: use 1 to 63 letters, digits, `_`, `.` and `-`, and no `.` or `-` at the start
depends_on: a cycle keeps these from starting: a, b";
    assert_eq!(problems(text), expected);
}

#[test]
fn surprising_keys_without_effect_give_a_warning() {
    for keys in [
        "cap_add: [SYS_NICE]",
        "security_opt: ['seccomp:unconfined']",
        "extra_hosts: ['a:1.2.3.4']",
        "build: .",
        "command: a && b",
    ] {
        let warnings = project(&file(keys)).warnings.concat();
        assert_contains(&warnings, keys.split(':').next().unwrap());
    }
}
