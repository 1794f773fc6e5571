//! Interpolation, environment files and generated passwords.

use crate::{Given, assert_contains, container, file, problems, project, with_files};

#[test]
fn interpolation_follows_the_specification() {
    let given = Given {
        variables: &[("A", "a"), ("EMPTY", "")],
        ..with_files(&[(".env", "A=hidden\nB=b$A")])
    };
    for (template, expected) in [
        ("$A-${A}x$B", "a-axba"),
        ("$$A $1 $ é$", "$A $1 $ é$"),
        ("${NONE}|${NONE-d}|${EMPTY-d}|${EMPTY:-d}", "|d||d"),
        ("${A:+x}|${EMPTY+x}|${EMPTY:+x}|${NONE+x}", "x|x||"),
        ("${A:?no}${EMPTY?no}", "a"),
        ("${NONE:-${NONE:-${A}}}z", "az"),
        ("${A:-${NONE:?unused}}", "a"),
        ("${NONE:-{\"k\": 1}}", "{\"k\": 1}"),
    ] {
        let text = file(&format!("environment: {{X: '{template}'}}"));
        let project = compose::parse(&text, &given).unwrap();
        assert_eq!(project.containers["app"].environment["X"], expected);
    }
    for template in ["${", "${}", "${1}", "${A/x/y}", "${A:}"] {
        assert_contains(
            &problems(&file(&format!("user: '{template}'"))),
            "write `$$`",
        );
    }
}

#[test]
fn plain_scalars_stay_as_they_are() {
    let app =
        container("environment: {A: no, B: 022, C: true, D: 1.5, E: -1, F: 2020-01-01, G: ~}");
    let values = Vec::from_iter(app.environment.values());
    assert_eq!(values, ["no", "022", "true", "1.5", "-1", "2020-01-01"]);
}

#[test]
fn environment_files_follow_the_specification() {
    let lines = "\u{feff}# comment\r\nexport A = a # comment\r\nB=$A#b\nC='$A\\'\\t' # comment\n\
                 D=\"$A\\t\\\"\\$A\n2\"\nE=\nUNSET\nF=file";
    let given = Given {
        variables: &[("G", "operator"), ("BARE", "bare")],
        files: &[("a/b.env", lines), ("raw", "H=\"$A\""), (".env", "G=file")],
        ..Given::default()
    };
    let text = file(
        "environment: [F=a=b, BARE, UNSET], env_file: [./a/b.env, .env, \
         {path: raw, format: raw}, {path: none, required: false}]",
    );
    let project = compose::parse(&text, &given).unwrap();
    assert_eq!(
        Vec::from_iter(project.containers["app"].environment.values()),
        [
            "a",
            "a#b",
            "bare",
            "$A'\\t",
            "a\t\"$A\n2",
            "",
            "a=b",
            "operator",
            "\"$A\""
        ]
    );
    let error = compose::parse(&file(""), &with_files(&[(".env", "A=1\n\nB='secret")]));
    assert_eq!(
        error.unwrap_err().to_string(),
        ".env: line 3 of `.env` is not NAME=VALUE"
    );
}

#[test]
fn only_the_applications_own_secrets_are_generated() {
    let own = "DB_PASSWORD PG_PASS JWT_SECRET AUTHENTIK_SECRET_KEY SECRET_KEY_BASE db_password";
    let foreign = "SMTP_PASSWORD EMAIL_PASS OPENAI_API_KEY OIDC_CLIENT_SECRET AWS_SECRET_KEY \
                   DB_PASSWORD_FILE ALLOW_EMPTY_PASSWORD BYPASS TZ";
    for name in own.split(' ').chain(foreign.split(' ')) {
        let project = project(&file(&format!("environment: [X=${name}]")));
        let value = &project.containers["app"].environment["X"];
        if own.split(' ').any(|own| own == name) {
            assert_eq!((value.len(), &project.generated[name]), (32, value));
            assert!(value.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        } else {
            assert_eq!((value.len(), project.generated.len()), (0, 0), "{name}");
            assert_contains(&project.warnings[0], name);
        }
    }
}

#[test]
fn a_password_has_one_value_and_is_kept() {
    let text = file(
        "environment: {A: '${DB_PASS:-weak}', B: '${DB_PASS:?}', C: $OTHER_PASS, \
         D: '${OLD_PASS:-weak}', E: '${SET_PASS}', F: '${NEW_PASS:-default}'}",
    );
    let given = Given {
        variables: &[("SET_PASS", "set")],
        kept: &[("OLD_PASS", "old"), ("SET_PASS", "old")],
        ..Given::default()
    };
    let project = compose::parse(&text, &given).unwrap();
    let [db, other] = ["DB_PASS", "OTHER_PASS"].map(|name| project.generated[name].as_str());
    assert_ne!(db, other);
    let values = Vec::from_iter(project.containers["app"].environment.values());
    assert_eq!(values, [db, db, other, "old", "set", "default"]);
    assert_eq!(
        Vec::from_iter(project.generated.keys()),
        ["DB_PASS", "OLD_PASS", "OTHER_PASS"]
    );
}

#[test]
fn template_variables_are_generated_or_name_the_site() {
    let text = file(
        "environment: [SERVICE_URL_APP_8080, SERVICE_URL_API=/api, A=$SERVICE_FQDN_APP, \
         B=$SERVICE_PASSWORD_64_X, C=$SERVICE_HEX_32_X, D=$SERVICE_REALBASE64_X, E=$SERVICE_USER_X]",
    );
    let given = Given {
        site_url: Some("https://a.example:8443"),
        ..Given::default()
    };
    let project = compose::parse(&text, &given).unwrap();
    let environment = &project.containers["app"].environment;
    assert_eq!(project.web_port, Some(8080));
    assert_eq!(
        environment["SERVICE_URL_APP_8080"],
        "https://a.example:8443"
    );
    assert_eq!(environment["SERVICE_URL_API"], "https://a.example:8443/api");
    assert_eq!(environment["A"], "a.example");
    assert_eq!(
        ["B", "C", "D", "E"].map(|name| environment[name].len()),
        [64, 32, 44, 16]
    );
    assert!(environment["C"].bytes().all(|b| b.is_ascii_hexdigit()));
    assert_eq!(project.generated.len(), 4);
    assert_contains(&crate::project(&text).warnings[0], "without `--site`");
}

#[test]
fn environment_file_refers_to_earlier_variables() {
    let given = with_files(&[
        ("a", "DB_PASSWORD=chosen\nHOST=a"),
        ("b", "URL=$DB_PASSWORD@$HOST"),
    ]);
    let text = file("environment: {HOST: db}, env_file: [a, b]");
    let project = compose::parse(&text, &given).unwrap();
    assert_eq!(project.containers["app"].environment["URL"], "chosen@db");
    assert_eq!((project.generated.len(), project.warnings.len()), (0, 0));
    let project = compose::parse(&(text + "  b: {image: b, env_file: b}"), &given).unwrap();
    assert_contains(&project.warnings.concat(), "${DB_PASSWORD} is a generated");
}

#[test]
fn unused_variable_gives_a_warning() {
    let given = Given {
        variables: &[("A", "1")],
        ..with_files(&[(".env", "A=2"), ("other", "A=3")])
    };
    for (keys, is_used) in [
        ("user: $A", true),
        ("environment: [A]", true),
        ("env_file: .env", true),
        ("env_file: other", false),
        ("env_file: .env, environment: [A=4]", false),
    ] {
        let warnings = compose::parse(&file(keys), &given).unwrap().warnings;
        assert_ne!(warnings.concat().contains("`--env A`"), is_used, "{keys}");
    }
}

#[test]
fn only_comments_may_have_another_encoding() {
    let parse = |text| compose::parse(&file(""), &with_files(&[(".env", text)]));
    assert!(parse("A=1 # r\u{fffd}glage").is_ok());
    let error = parse("A=\u{fffd}").unwrap_err();
    assert_contains(&error.to_string(), "A in `.env` is not in UTF-8");
}
