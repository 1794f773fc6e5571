//! `trousseau site deploy`, `list`, `rollback`, `prune`, `password` and `login`. They are S3
//! requests, so a site's author needs only an access key.

mod connection;
mod login;

use super::key_import::read_secret;
use crate::output::{Output, notice};
use crate::progress::ProgressLine;
use clap::{Args, Subcommand, ValueHint};
use command_syntax::{duration_ms, local};
use connection::{Connection, Target};
use console::report::{Report, format_bytes, format_date, printable};
use protocol::text::{count, os_error};
use serde_json::json;
use site_deploy::{Progress, Request, Retention, Source};
use std::path::{Path, PathBuf};
use std::time::Duration;
use stored_sites::{DEPLOYS_MAX, Deploy, Password};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Upload what has changed in a directory or an archive, and switch the site to it atomically.
    ///
    /// If the bucket does not exist, it is created as a public web site.
    #[command(add = local("site deploy public --site blog\nsite deploy dist --site blog --preview 7d --endpoint https://s3.example.org"))]
    Deploy(DeployOptions),
    /// List the deploys and previews of a site.
    #[command(add = local("site list --site blog"))]
    List(Target),
    /// Switch a site to an earlier deploy, or to a preview.
    #[command(add = local("site rollback --site blog"))]
    Rollback {
        /// The deploy or preview. The default is the deploy before the live one.
        id: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Delete old deploys, expired previews and the uploads of interrupted deploys.
    #[command(add = local("site prune --site blog --keep 1"))]
    Prune {
        /// The number of deploys to keep, including the live one. With 0 and --force, the site
        /// serves the bucket's ordinary objects again.
        #[arg(long, value_name = "N", default_value_t = DEPLOYS_MAX)]
        keep: usize,
        /// Also delete the previews that have not expired.
        #[arg(long)]
        previews: bool,
        /// Allow --keep 0, which deletes the live deploy.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Protect a site with a password, which is read from standard input.
    ///
    /// It covers the files or the application at that host name, but no functions.
    #[command(add = local("site password --site blog"))]
    Password {
        /// Remove the password.
        #[arg(long)]
        none: bool,
        /// Create the site if it does not exist, so that it is never public without a password.
        #[arg(long, conflicts_with = "none")]
        create: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Admit only the members of groups to a site. They log in with their accounts.
    ///
    /// It covers files, previews and functions, and replaces the site's password or earlier login.
    /// The nodes need a `console.url` with https.
    #[command(add = local("site login minutes --group board --exempt /public\nsite login minutes --off"))]
    Login(login::LoginOptions),
}

#[derive(Args)]
pub(super) struct DeployOptions {
    /// A directory, or a tar, tar.gz or zip archive. With -, an archive on standard input.
    #[arg(value_hint = ValueHint::AnyPath)]
    path: PathBuf,
    /// Leave the live site unchanged, and serve the files at a separate address for this long, such
    /// as 12h or 7d.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    preview: Option<u64>,
    /// Deploy although index.html is missing, and the directory may be the wrong one.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

impl Command {
    pub(super) fn run(self, data: &Path) -> Result<Output, String> {
        match self {
            Self::Deploy(options) => deploy(data, &options),
            Self::Login(options) => login::run(data, options),
            Self::List(target) => list(&target.open(data)?),
            Self::Rollback { id, target } => rollback(&target.open(data)?, id.as_deref()),
            Self::Prune {
                keep: 0,
                force: false,
                ..
            } => Err("--keep 0 deletes the live deploy, too. Use --keep 1, or add --force".into()),
            Self::Prune {
                keep,
                previews,
                target,
                ..
            } => prune(
                &target.open(data)?,
                Retention {
                    deploys: keep,
                    previews: !previews,
                },
            ),
            Self::Password {
                none: false,
                create,
                target,
            } => set_password(data, &target, create),
            Self::Password { target, .. } => {
                let site = target.open(data)?;
                site.set_password(None)?;
                let text = format!("Removed the password of site {}.\n", site.name);
                Ok((text, json!({"site": site.name, "password": false})))
            }
        }
    }
}

fn deploy(data: &Path, options: &DeployOptions) -> Result<Output, String> {
    let source = Source::open(&options.path)?;
    let site = options.target.open_or_create(data)?;
    let (name, description) = (&site.name, site.describe()?);
    let publish = format!(
        "`trousseau bucket website {name} --public` makes it a web site, and all of its objects public"
    );
    if !description.is_website {
        return Err(format!("bucket {name} is not a web site; {publish}"));
    }
    site.enable_web()?;
    let addresses = site.addresses(description.addresses)?;
    let line = ProgressLine::new(Duration::from_secs(3));
    let request = Request {
        source: &source,
        random: runtime::random_u64(),
        preview_ms: options.preview,
        is_forced: options.force,
        on_progress: &|progress| line.show(&describe_progress(progress)),
    };
    let mut outcome = site_deploy::deploy(site.store(), &request)?;
    drop(line);
    if !description.is_public {
        let note = format!(
            "Visitors may get 403, because the bucket is not public; see `trousseau bucket public {name} on`."
        );
        outcome.notes.push(note);
    }
    outcome
        .notes
        .iter()
        .for_each(|note| notice(&format!("{note}\n")));
    let (deploy, progress) = (&outcome.deploy, outcome.progress);
    let (id, files) = (&deploy.id, count(deploy.files, "file"));
    let sent = format!(
        "{files}, {} uploaded ({})",
        progress.uploaded_files,
        format_bytes(progress.uploaded_bytes)
    );
    let summary = match (outcome.is_new, deploy.expires_ms) {
        (false, _) => format!("Nothing has changed: deploy {id} stays live."),
        (true, None) => format!("Deploy {id} is live: {sent}."),
        (true, Some(at_ms)) => format!(
            "Preview {id} is ready until {}: {sent}.",
            format_date(at_ms)
        ),
    };
    let url = addresses.of_deploy(name, deploy);
    let url = url.unwrap_or(
        "The node has no domain for web sites; ask its operator for the address.".into(),
    );
    Ok((
        printable(&format!("{summary}\n{url}\n")),
        outcome.to_json(name, &addresses),
    ))
}

fn describe_progress(progress: Progress) -> String {
    let Progress { files, total, .. } = progress;
    let uploaded = format_bytes(progress.uploaded_bytes);
    format!("{files} of {total} files, {uploaded} uploaded")
}

fn list(site: &Connection<'_>) -> Result<Output, String> {
    let description = site.describe()?;
    let (state, addresses) = (description.state, site.addresses(description.addresses)?);
    let row = |deploy: &Deploy| {
        let (status, is_served) = match deploy.expires_ms {
            None if state.live.as_ref() == Some(&deploy.id) => ("live", true),
            None => ("kept", false),
            Some(at_ms) if at_ms > runtime::unix_ms() => ("preview", true),
            Some(_) => ("expired", false),
        };
        json!({
            "id": deploy.id, "state": status, "created_ms": deploy.created_ms,
            "expires_ms": deploy.expires_ms, "files": deploy.files, "bytes": deploy.bytes,
            "url": addresses.of_deploy(&site.name, deploy).filter(|_| is_served),
        })
    };
    let rows: Vec<_> = state.deploys.iter().rev().map(row).collect();
    let columns = &[
        "id",
        "state",
        "created_ms",
        "expires_ms",
        "files",
        "bytes",
        "url",
    ];
    let mut text = Report::Table(columns, rows.clone()).render(false);
    if description.has_password {
        text += "Visitors need a password.\n";
    }
    let mut fields =
        json!({"site": site.name, "password": description.has_password, "deploys": rows});
    if let Some(login) = &description.login {
        text += &login::describe(login);
        console::report::insert(&mut fields, "login", json!(login));
    }
    Ok((text, fields))
}

fn rollback(site: &Connection<'_>, id: Option<&str>) -> Result<Output, String> {
    let Deploy { id, created_ms, .. } = site_deploy::rollback(site.store(), id)?;
    let text = format!("Deploy {id} of {} is live.\n", format_date(created_ms));
    Ok((printable(&text), json!({"site": site.name, "id": id})))
}

fn prune(site: &Connection<'_>, kept: Retention) -> Result<Output, String> {
    let before = site.describe()?.state.deploys;
    let state = site_deploy::prune(site.store(), kept)?;
    let removed = before.iter().map(|deploy| deploy.id.as_str());
    let removed: Vec<_> = removed.filter(|id| state.get(id).is_none()).collect();
    removed
        .iter()
        .for_each(|id| notice(&format!("Deleting deploy {id}.\n")));
    let objects = site_deploy::collect_garbage(site.store(), &state)?;
    let text = format!(
        "Deleted {} and {}.\n",
        count(removed.len(), "deploy"),
        count(objects, "unused object")
    );
    Ok((
        text,
        json!({"site": site.name, "removed": removed, "objects": objects}),
    ))
}

fn set_password(data: &Path, target: &Target, may_create: bool) -> Result<Output, String> {
    let line = read_secret("Password: ").map_err(|error| os_error(&error))?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.contains(char::is_control) {
        return Err(
            "the password must be one line on the standard input; --none removes it".into(),
        );
    }
    let application = target.application(data);
    let site = target.protect(data, may_create, application.is_some(), &|site| {
        if site.describe().is_ok_and(|before| before.login.is_some()) {
            notice("The password replaces the site's login.\n");
        }
        site.set_password(Some(&Password::new(password.as_bytes(), runtime::random())))
    })?;
    let mut text = format!(
        "Site {} now asks for this password, with any user name.\n",
        site.name
    );
    if let Some(application) = application {
        text += &format!(
            "It covers the application {application}, except for ports that were opened with --listen.\n"
        );
    }
    let mut fields = json!({"site": site.name, "password": true});
    match site.functions(target) {
        Ok(names) if names.is_empty() => {}
        Ok(names) => {
            text += &format!("It does not cover these functions: {}.\n", names.join(", "));
            console::report::insert(&mut fields, "exempt_functions", names);
        }
        Err(_) => text += "It does not cover functions; see `trousseau function list`.\n",
    }
    Ok((printable(&text), fields))
}
