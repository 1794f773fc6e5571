//! Creates the buckets for `key import`, with their aliases, quotas, web sites and rights.

use super::{add_alias, change, create, public, usage, website};
use crate::access_keys::{authorize, grant, short_rights};
use crate::key_import::Import;
use console::Console;
use console::report::CommandError;
use key_exports::{Bucket as Exported, Outcome, Website};
use protocol::bucket_settings::SettingKinds;
use protocol::metadata::{ALIASES_MAX, Bucket, Quota, Rights, request};
use serde_json::Value;

/// One difference between the export and the bucket.
enum Step<'a> {
    Create,
    Alias(&'a str),
    Quota(Quota),
    Website(Option<&'a Website>),
    Rights(&'a str, Rights),
}

/// The bucket settings that are compared with the export. The default matches a new bucket.
#[derive(Default)]
struct Current {
    quota: Quota,
    website: Option<Website>,
    is_public: bool,
}

/// Makes a bucket match the export. A bucket that is in use changes only with `--merge`, because it
/// may be an unrelated one with the same name.
pub(crate) async fn apply(
    import: &Import<'_>,
    exported: &Exported,
) -> Result<Outcome, CommandError> {
    let (console, mut outcome) = (import.console, Outcome::default());
    let (mut existing, mut free_names) = (None::<(Bucket, SettingKinds)>, Vec::new());
    for name in &exported.names {
        let found = authorize(console, None, Some(name)).await?;
        match (found.bucket, &existing) {
            (None, _) => free_names.push(name.as_str()),
            (Some(bucket), None) => existing = Some((bucket, found.documents.kinds)),
            (Some(other), Some((bucket, _))) if other.id != bucket.id => {
                let conflict = format!(
                    "bucket {}: its alias {name} names another bucket here",
                    bucket.name
                );
                outcome.conflicts.push(conflict);
            }
            (Some(_), Some(_)) => {}
        }
    }
    let (name, mut steps, current) = match &existing {
        Some((bucket, kinds)) => {
            let room = ALIASES_MAX
                .saturating_sub(bucket.aliases.len())
                .min(free_names.len());
            for alias in free_names.split_off(room) {
                outcome.conflicts.push(format!(
                    "bucket {}: too many aliases to add {alias}",
                    bucket.name
                ));
            }
            (
                bucket.name.as_str(),
                Vec::new(),
                Current::read(console, bucket, *kinds).await?,
            )
        }
        None if free_names.is_empty() => return Ok(outcome),
        None => (free_names.remove(0), vec![Step::Create], Current::default()),
    };
    steps.extend(free_names.into_iter().map(Step::Alias));
    steps.extend(current.differences(exported));
    steps.extend(changed_rights(import, exported, name));
    if steps.is_empty() {
        return Ok(outcome);
    }
    let text = Vec::from_iter(steps.iter().map(Step::describe)).join(", ");
    let is_in_use = async || {
        let Some((bucket, _)) = &existing else {
            return Ok(false);
        };
        let usage = console.read(request::GetUsage { bucket: bucket.id }).await;
        usage.map(|usage| crate::key_import::is_in_use(bucket, &usage))
    };
    if !import.options.merge && (exported.has_other_keys || is_in_use().await?) {
        outcome
            .conflicts
            .push(format!("bucket {name}: it is in use; --merge would {text}"));
        return Ok(outcome);
    }
    for step in steps.iter().filter(|_| !import.options.dry_run) {
        step.run(console, name).await?;
    }
    outcome.changes.push(format!("bucket {name}: {text}"));
    Ok(outcome)
}

fn changed_rights<'a>(import: &Import<'_>, exported: &'a Exported, name: &str) -> Vec<Step<'a>> {
    let current = |access_key: &str| {
        let (_, rights) = import
            .keys
            .iter()
            .find(|(key, _)| key.access_key == access_key)?;
        Some(rights.iter().find(|(bucket, _)| bucket == name)?.1)
    };
    let changed = exported
        .rights
        .iter()
        .filter(|(key, rights)| current(key).unwrap_or_default() != *rights);
    changed
        .map(|(key, rights)| Step::Rights(key, *rights))
        .collect()
}

impl Current {
    async fn read(
        console: &Console,
        bucket: &Bucket,
        kinds: SettingKinds,
    ) -> Result<Self, CommandError> {
        let pages = website::to_json(console, bucket, kinds).await?;
        let page = |name| pages.get(name).and_then(Value::as_str).map(str::to_owned);
        Ok(Self {
            quota: usage(console, bucket).await?.quota,
            website: page("index").map(|index| Website {
                index,
                error: page("error"),
            }),
            is_public: public::is_public(console, bucket, kinds).await?,
        })
    }

    fn differences<'a>(&self, exported: &'a Exported) -> impl Iterator<Item = Step<'a>> + use<'a> {
        let website = exported.website.as_ref();
        let is_same_site =
            self.website.as_ref() == website && (website.is_none() || self.is_public);
        let quota = (self.quota != exported.quota).then_some(Step::Quota(exported.quota));
        quota
            .into_iter()
            .chain((!is_same_site).then_some(Step::Website(website)))
    }
}

impl Step<'_> {
    fn describe(&self) -> String {
        match self {
            Self::Create => "create".into(),
            Self::Alias(alias) => format!("add the alias {alias}"),
            Self::Quota(quota) if *quota == Quota::default() => "remove the quota".into(),
            Self::Quota(_) => "set the quota".into(),
            Self::Website(Some(_)) => "make it a public web site".into(),
            Self::Website(None) => "turn off its web site".into(),
            Self::Rights(key, rights) => format!(
                "set the rights {}",
                short_rights(&((*key).to_owned(), *rights))
            ),
        }
    }

    async fn run(&self, console: &Console, name: &str) -> Result<(), CommandError> {
        match *self {
            Self::Create => create(console, name).await.map(drop),
            Self::Alias(alias) => add_alias(console, name, alias).await.map(drop),
            Self::Quota(quota) => {
                let bucket = super::find(console, name).await?.0.id;
                change(console, name, request::SetQuota { bucket, quota })
                    .await
                    .map(drop)
            }
            Self::Website(pages) => {
                if pages.is_none() {
                    public::switch(console, name, false).await?;
                }
                let options = website::Options {
                    index: pages.map(|pages| pages.index.clone()),
                    error: pages.and_then(|pages| pages.error.clone()),
                    public: pages.is_some(),
                    none: pages.is_none(),
                };
                website::website(console, name, options).await.map(drop)
            }
            Self::Rights(access_key, rights) => grant(console, access_key, name, rights).await,
        }
    }
}
