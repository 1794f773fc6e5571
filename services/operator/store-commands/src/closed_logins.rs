//! Findings about sites and applications to which nobody can log in. They raise no alert, because
//! `monitor` may read neither groups nor the setting that can hold the hash of a password.

use crate::buckets::{self, protection};
use crate::policy_survey::Survey;
use crate::safety::{Finding, Kind, Level};
use crate::status::Freshness;
use crate::{QUERY_TIMEOUT, users};
use console::report::CommandError;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::issuer::Issuer;
use protocol::message::Message;
use protocol::metadata::{PolicyHolder, request};
use protocol::{Conversation, message};
use std::sync::LazyLock;
use tokio::sync::Mutex;

/// The survey of sites, and whether this node had an issuer when it began.
static SURVEY: LazyLock<Mutex<(Survey, bool)>> = LazyLock::new(Mutex::default);

pub(crate) async fn findings(console: &ReadOnlyConsole, freshness: Freshness) -> Vec<Finding> {
    if freshness == Freshness::Periodic {
        return Vec::new();
    }
    let url = users::invitation::console_url();
    let has_issuer = url.is_some_and(|url| url.starts_with("https:"));
    let (applications, sites) = tokio::join!(
        optional_with_timeout(QUERY_TIMEOUT, applications(console, has_issuer)),
        sites(console, has_issuer)
    );
    [applications.unwrap_or_default(), sites].concat()
}

async fn applications(
    console: &ReadOnlyConsole,
    has_issuer: bool,
) -> Result<Vec<Finding>, CommandError> {
    let (grants, mut found, mut existing) = (console.grants(), Vec::new(), None);
    for manifest in grants.policy.all() {
        let mut calls = manifest.calls.iter();
        let login = calls.find(|call| call.conversation == Issuer::NAME);
        if login.is_none() && manifest.site_login.is_none() {
            continue;
        }
        if existing.is_none() {
            existing = Some(console.read(request::ListGroups).await?);
        }
        let mut groups = existing.iter().flatten();
        let has_group = login.is_some_and(|call| groups.any(|one| call.groups.contains(&one.name)));
        let name = &manifest.name;
        let remedy = message!(
            "admit-group-to-application",
            "Run `trousseau app set {name} --login GROUP`.",
            name
        );
        found.extend(finding(
            ("application", name),
            has_issuer,
            has_group,
            remedy,
        ));
    }
    Ok(found)
}

/// For the survey, the policy of a site is the list of the groups that it admits.
async fn sites(console: &ReadOnlyConsole, has_issuer: bool) -> Vec<Finding> {
    let read_page = async |after| console.read(request::ListSiteLogins { after }).await;
    let read_one = async |holder: &PolicyHolder| {
        let (bucket, _) = buckets::find(console, name_of(holder)).await.ok()?;
        let login = protection::login(console, &bucket).await.ok()??;
        Some(login.groups.join(","))
    };
    let check = async |holder: &PolicyHolder, groups: &str| {
        let name = name_of(holder);
        let remedy = message!(
            "admit-group-to-site",
            "Run `trousseau site login {name} --group GROUP`.",
            name
        );
        Ok(finding(
            ("site", name),
            has_issuer,
            !groups.is_empty(),
            remedy,
        ))
    };
    let (survey, had_issuer) = &mut *SURVEY.lock().await;
    if *had_issuer != has_issuer {
        (*survey, *had_issuer) = (Survey::default(), has_issuer);
    }
    survey.periodic_findings(read_page, read_one, check).await
}

fn name_of(holder: &PolicyHolder) -> &str {
    let (PolicyHolder::Bucket(name) | PolicyHolder::Key(name)) = holder;
    name
}

fn finding(
    (noun, name): (&'static str, &str),
    has_issuer: bool,
    has_group: bool,
    admit_group: Message,
) -> Option<Finding> {
    let (kind, message, remedy) = match (has_issuer, has_group) {
        (true, true) => return None,
        (_, false) => (
            Kind::new("login-without-group"),
            message!(
                "login-without-group",
                "Nobody can log in to {name}, because it admits no existing group.",
                name
            ),
            admit_group,
        ),
        (false, true) => (
            Kind::new("login-without-issuer"),
            message!(
                "login-without-issuer",
                "Nobody can log in to {name} through this node, because it has no https console.url.",
                name
            ),
            message!(
                "login-without-issuer-advice",
                "Run `trousseau config set --cluster console.url=https://console.DOMAIN`."
            ),
        ),
    };
    Some(Finding {
        kind: kind.with(noun, name),
        level: Level::Note,
        subject: format!("login of {noun} {name}"),
        message,
        remedy,
    })
}
