//! Tests of webhook URLs: which are accepted, why others are refused, and that passwords stay
//! secret.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use super::*;
use proptest::prelude::*;
use std::time::{Duration, Instant};

fn read(url: &str) -> Result<Webhooks, String> {
    let mut webhooks = Webhooks::default();
    webhooks.add(&format!("hook={url}")).map(|()| webhooks)
}

#[test]
fn each_process_gets_its_part_of_a_url() {
    let check = |url: &str, address: &str, request: &str| {
        let webhooks = read(url).unwrap();
        assert_eq!(webhooks.addresses(), format!("hook={address}"), "{url}");
        assert_eq!(webhooks.requests(), format!("hook {request}\n"), "{url}");
        let is_mail = url.starts_with("smtp");
        assert_eq!(
            webhooks.names().join(" "),
            if is_mail { "" } else { "hook" }
        );
        assert_eq!(webhooks.mail_names().count(), usize::from(is_mail));
        assert_eq!(
            webhooks.have_host_names(),
            address.parse::<SocketAddr>().is_err()
        );
    };
    check("http://10.0.0.5", "10.0.0.5:80", "http 10.0.0.5 / -");
    check(
        "HTTP://10.0.0.5:8080/a/b?c=d%20e",
        "10.0.0.5:8080",
        "http 10.0.0.5:8080 /a/b?c=d%20e -",
    );
    check(
        "http://[2001:DB8::5]?x",
        "[2001:db8::5]:80",
        "http [2001:db8::5] /?x -",
    );
    check("http://[::1]:81/", "[::1]:81", "http [::1]:81 / -");
    check(
        "http://LocalHost:4200/e",
        "127.0.0.1:4200",
        "http localhost:4200 /e -",
    );
    check("https://10.0.0.5/", "10.0.0.5:443", "https 10.0.0.5 / -");
    check(
        "HTTPS://Hooks.Example.org/T0/B0",
        "hooks.example.org:443",
        "https hooks.example.org /T0/B0 -",
    );
    check("http://nas:81/", "nas:81", "http nas:81 / -");
    // RFC 7617, 2.
    check(
        "http://Aladdin:open%20sesame@10.0.0.5/",
        "10.0.0.5:80",
        "http 10.0.0.5 / QWxhZGRpbjpvcGVuIHNlc2FtZQ==",
    );
    check(
        "http://user@10.0.0.5/",
        "10.0.0.5:80",
        "http 10.0.0.5 / dXNlcjo=",
    );
    check(
        "http://u:p:q@10.0.0.5/@b:c",
        "10.0.0.5:80",
        "http 10.0.0.5 /@b:c dTpwOnE=",
    );
    check(
        "smtp://u:p@mail.example.org/me@example.org",
        "mail.example.org:587",
        "smtp mail.example.org me@example.org,me@example.org dTpw",
    );
    check(
        "smtps://u:p@mail.example.org/me@example.org",
        "mail.example.org:465",
        "smtps mail.example.org me@example.org,me@example.org dTpw",
    );
    // Many relays accept only the address of the user as the sender.
    for user in ["u@example.org", "u%40example.org"] {
        check(
            &format!("smtps://{user}:p@10.0.0.5:2465/a.b@example.org,c%2Bd@x.example.org"),
            "10.0.0.5:2465",
            "smtps 10.0.0.5:2465 u@example.org,a.b@example.org,c+d@x.example.org dUBleGFtcGxlLm9yZzpw",
        );
    }
}

#[test]
fn unreachable_urls_are_refused_with_a_hint() {
    for (url, expected) in [
        ("smtp://10.0.0.5/", "a mail address"),
        ("smtps://10.0.0.5/", "a mail address"),
        ("smtps://10.0.0.5/me", "a mail address"),
        ("smtps://10.0.0.5/a@b..c", "a mail address"),
        ("smtps://10.0.0.5/a@example.org,", "a mail address"),
        ("smtps://10.0.0.5/a%0a@example.org", "a mail address"),
        ("ftp://10.0.0.5/", "no other scheme is supported"),
        ("10.0.0.5:80", "expected https://"),
        ("http://", "neither a host name"),
        ("http://-a.example.org/", "neither a host name"),
        ("http://example..org/", "neither a host name"),
        ("http://10.0.0.256/", "neither a host name"),
        ("http://example.org./", "neither a host name"),
        ("http://2001:db8::5/", "after HOST"),
        ("http://[10.0.0.5]/", "neither a host name"),
        ("http://[fe80::1%25eth0]/", "neither a host name"),
        ("http://[fe80::1]/", "not a routable unicast address"),
        ("http://[::1", "neither a host name"),
        ("http://[::1]x", "after HOST"),
        ("http://0.0.0.0/", "not a routable unicast address"),
        ("http://255.255.255.255/", "not a routable unicast address"),
        ("http://[ff02::1]/", "not a routable unicast address"),
        ("http://10.0.0.5:0/", "from 1 to 65535"),
        ("http://10.0.0.5:/", "from 1 to 65535"),
        ("http://10.0.0.5:+80/", "from 1 to 65535"),
        ("http://10.0.0.5:65536/", "from 1 to 65535"),
        ("http://10.0.0.5/#top", "a fragment"),
        ("http://10.0.0.5#top", "a fragment"),
        ("http://10.0.0.5/a b", "write other characters as %XX"),
        ("http://10.0.0.5/ä", "write other characters as %XX"),
        ("http://10.0.0.5/%zz", "write other characters as %XX"),
        ("http://10.0.0.5/%4", "write other characters as %XX"),
        (
            "http://10.0.0.5/a\r\nX-Evil: 1",
            "write other characters as %XX",
        ),
        ("http://u:p%0Aq@10.0.0.5/", "control character"),
        ("http://u:p q@10.0.0.5/", "write other characters as %XX"),
        ("http://10.0.0.5\\@evil/", "write other characters as %XX"),
    ] {
        let why = read(url).unwrap_err();
        assert!(why.starts_with("hook: "), "{why}");
        assert!(why.contains(expected), "{url}: {why}");
    }
    let long = format!("http://10.0.0.5/{}", "a".repeat(URL_BYTES_MAX));
    assert!(read(&long).unwrap_err().contains("more than 1024 bytes"));
}

#[test]
fn webhook_names_are_unique_and_their_number_is_bounded() {
    let mut webhooks = Webhooks::default();
    for text in [
        "",
        "hook",
        "=http://10.0.0.5/",
        "a b=http://10.0.0.5/",
        "a:b=http://10.0.0.5/",
    ] {
        webhooks.add(text).unwrap_err();
    }
    for number in 0..WEBHOOKS_MAX {
        webhooks
            .add(&format!(
                "hook-{number:02}=http://10.0.0.5:{}/",
                80 + number
            ))
            .unwrap();
        let again = webhooks.add(&format!("hook-{number:02}=http://10.0.0.6/"));
        assert!(again.unwrap_err().contains("two webhooks"));
    }
    assert!(
        webhooks
            .add("more=http://10.0.0.5/")
            .unwrap_err()
            .contains("at most 16")
    );
    assert!(
        webhooks
            .addresses()
            .starts_with("hook-00=10.0.0.5:80 hook-01=10.0.0.5:81 ")
    );
}

proptest! {
    #[test]
    fn no_accepted_text_breaks_the_line_format(
        text in prop_oneof!["\\PC{0,300}", "(a|hook)=(https?|smtps?)://[a-z0-9:%@\\[\\]\\.]{0,20}[\\PC\\n ]{0,40}"],
    ) {
        let begun = Instant::now();
        let mut webhooks = Webhooks::default();
        if webhooks.add(&text).is_ok() {
            let requests = webhooks.requests();
            let line = requests.strip_suffix('\n').unwrap();
            prop_assert!(!line.contains(|byte: char| byte.is_control()), "{line:?}");
            prop_assert_eq!(line.split(' ').count(), 5);
            let addresses = webhooks.addresses();
            let (name, address) = addresses.split_once('=').unwrap();
            let (host, port) = address.rsplit_once(':').unwrap();
            prop_assert!(is_webhook_name(name) && port.parse::<u16>().is_ok());
            prop_assert!(address.parse::<SocketAddr>().is_ok() || is_host_name(host));
        }
        prop_assert!(begun.elapsed() < Duration::from_secs(5));
    }

    #[test]
    fn the_parts_of_a_url_match_the_url(
        ip in any::<IpAddr>().prop_filter("one machine", |ip| {
            host_of(&match ip { IpAddr::V4(v4) => v4.to_string(), IpAddr::V6(v6) => format!("[{v6}]") }).is_ok()
        }),
        port in 1u16..,
        target in "/[a-z/]{0,30}(\\?[a-z=&]{0,20})?",
        password in "[ -~]{0,30}",
    ) {
        let host = SocketAddr::new(ip, port).to_string();
        let escaped: String = password.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let webhooks = read(&format!("http://user:{escaped}@{host}{target}")).unwrap();
        let credentials = STANDARD.encode(format!("user:{password}"));
        prop_assert_eq!(webhooks.addresses(), format!("hook={}", host));
        prop_assert_eq!(webhooks.requests(), format!("hook http {host} {target} {credentials}\n"));
    }

    #[test]
    fn errors_and_debug_output_hide_the_password(rest in "[\\PC]{0,60}") {
        let mut webhooks = Webhooks::default();
        let output = match webhooks.add(&format!("hook=http://user:seSame@10.0.0.5/{rest}")) {
            Ok(()) => format!("{webhooks:?} {} {:?}", webhooks.addresses(), webhooks.names()),
            Err(why) => why,
        };
        prop_assert!(!output.contains("seSame"), "{}", output);
    }
}
