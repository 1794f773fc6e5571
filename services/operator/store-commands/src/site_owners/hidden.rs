//! `status` findings about conflicts that an earlier release, a restore or a new configuration has
//! left.

use super::serves_visitors;
use crate::safety::{Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, buckets, reserved_names};
use console::report::CommandError;
use console::{ReadOnlyConsole, optional_with_timeout};
use futures_util::future::join_all;
use protocol::message;
use protocol::message::Message;
use protocol::reserved_names::Holder;

/// The sites that this node's applications and endpoints hide.
pub(crate) async fn findings(console: &ReadOnlyConsole) -> Vec<Finding> {
    let mut names = reserved_names::own_names(console);
    names.retain(|(name, holder)| *holder != Holder::Operator && buckets::check_name(name).is_ok());
    let checks = names.iter().map(|(name, holder)| {
        optional_with_timeout(QUERY_TIMEOUT, hidden_site(console, name, holder))
    });
    join_all(checks)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .chain(hidden_applications(&names))
        .collect()
}

fn hidden_applications(names: &[(String, Holder)]) -> impl Iterator<Item = Finding> {
    names.iter().filter_map(|(name, holder)| {
        let application = holder.application()?;
        names.contains(&(name.clone(), Holder::Endpoint)).then(|| {
            let message = message!(
                "application-hidden-by-endpoint",
                "The host of S3 or of the console hides the site {name} of the application {application}.",
                name,
                application
            );
            finding(name, ("application", application), message)
        })
    })
}

async fn hidden_site(
    console: &ReadOnlyConsole,
    name: &str,
    holder: &Holder,
) -> Result<Option<Finding>, CommandError> {
    let (bucket, kinds) = buckets::find(console, name).await?;
    let is_hidden = serves_visitors(console, &bucket, kinds).await?;
    let bucket = &bucket.name;
    let message = match holder.application() {
        Some(application) => message!(
            "site-hidden-by-application",
            "The application {application} hides the site {name} of the bucket {bucket}.",
            application,
            name,
            bucket
        ),
        None => message!(
            "site-hidden-by-endpoint",
            "The host of S3 or of the console hides the site {name} of the bucket {bucket}.",
            name,
            bucket
        ),
    };
    Ok(is_hidden.then(|| finding(name, ("bucket", bucket), message)))
}

fn finding(site: &str, (field, owner): (&'static str, &str), message: Message) -> Finding {
    Finding {
        kind: Kind::new("site-hidden").with(field, owner),
        level: Level::Note,
        subject: format!("site {site}"),
        message,
        remedy: message!("site-hidden-advice", "Give one of them another name."),
    }
}
