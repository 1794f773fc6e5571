//! `trousseau site login`.

use super::connection::{Target, site_name};
use crate::output::{Output, notice};
use console::report::printable;
use protocol::site_login::SiteLogin;
use serde_json::json;
use std::path::Path;

#[derive(clap::Args)]
pub(in crate::cli) struct LoginOptions {
    /// The site: the name or an alias of its bucket.
    #[arg(value_name = "SITE", value_parser = site_name, required_unless_present = "site")]
    name: Option<String>,
    /// The same as SITE.
    #[arg(long, value_name = "NAME", value_parser = site_name, conflicts_with = "name")]
    site: Option<String>,
    /// Admit the members of this group. Repeatable.
    #[arg(
        long,
        value_name = "GROUP",
        value_delimiter = ',',
        required_unless_present = "off"
    )]
    group: Vec<String>,
    /// Leave this path, and everything below it, open to everybody. Repeatable.
    #[arg(long, value_name = "PATH")]
    exempt: Vec<String>,
    /// Create the site if it does not exist, so that it is never public without a login.
    #[arg(long)]
    create: bool,
    /// Remove the login.
    #[arg(long, conflicts_with_all = ["group", "exempt", "create"])]
    off: bool,
    /// Use this S3 endpoint instead of the local node, as `site deploy` does.
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
}

pub(super) fn run(data: &Path, options: LoginOptions) -> Result<Output, String> {
    let target = Target {
        site: options.name.or(options.site).unwrap_or_default(),
        endpoint: options.endpoint,
    };
    let name = &target.site;
    if options.off {
        let site = target.open(data)?;
        notice(&format!(
            "Removing the login of site {name}, which opens it to everybody.\n"
        ));
        site.set_login(None)?;
        let mut text = format!("Removed the login of site {name}.\n");
        if let Some(application) = target.application(data) {
            text += &format!(
                "If the application {application} has --require-login, that still applies.\n"
            );
        }
        return Ok((text, json!({"site": name, "login": null})));
    }
    let mut login = SiteLogin {
        groups: options.group,
        exempt: options.exempt,
    };
    login.groups.sort();
    login.groups.dedup();
    login.check()?;
    let is_application = target.application(data).is_some();
    target.protect(data, options.create, is_application, &|site| {
        if site.describe().is_ok_and(|before| before.has_password) {
            notice("The login replaces the site's password.\n");
        }
        site.set_login(Some(&login))
    })?;
    let mut text = describe(&login);
    if target.lacks_issuer(data) {
        text += "Warning: nobody can log in until you run `trousseau config set --cluster console.url=https://console.DOMAIN`.\n";
    }
    if is_application {
        text += "The login does not cover ports that were opened with --listen.\n";
    }
    Ok((text, json!({"site": name, "login": login})))
}

pub(super) fn describe(login: &SiteLogin) -> String {
    let mut text = match login.groups.as_slice() {
        [] => "Nobody can log in, because the site's groups were deleted.\n".into(),
        groups => format!(
            "Visitors must log in as a member of {}.\n",
            groups.join(" or ")
        ),
    };
    if !login.exempt.is_empty() {
        text += &format!("Open to everybody: {}\n", login.exempt.join(", "));
    }
    printable(&text)
}
