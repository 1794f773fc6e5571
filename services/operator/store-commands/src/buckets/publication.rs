//! The changes that `publish` and `unpublish` make to a bucket.

use super::settings::{get, set};
use super::{check_name, create, delete, find, public, usage, website};
use crate::access_keys::authorize;
use crate::reserved_names::application_at;
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::Bucket;
use protocol::text::count;
use s3_wire::policy::Policy;
use serde_json::json;

/// A bucket that may be published, in its state before that.
pub(crate) struct Plan<'a> {
    name: &'a str,
    /// `None` if it has to be created.
    bucket: Option<Bucket>,
    kinds: SettingKinds,
    /// Whether everybody may already read its objects.
    is_public: bool,
}

impl<'a> Plan<'a> {
    /// Fails if the bucket's name or its settings forbid a public policy.
    pub(crate) async fn read(console: &Console, name: &'a str) -> Result<Self, CommandError> {
        let found = authorize(console, None, Some(name)).await?;
        let (bucket, kinds) = (found.bucket, found.documents.kinds);
        let is_public = match &bucket {
            None => check_name(name).map(|()| false)?,
            Some(bucket) => {
                public::check_block(console, bucket, kinds).await?;
                let before = get(console, bucket, kinds, SettingKind::Policy).await?;
                let after = public::with_statement(before.as_deref(), &bucket.name, true)?;
                after.map(String::into_bytes) == before
            }
        };
        Ok(Self {
            name,
            bucket,
            kinds,
            is_public,
        })
    }

    /// `publish --dry-run`.
    pub(crate) async fn describe(&self, console: &Console) -> Answer {
        let (name, bucket) = (self.name, self.bucket.as_ref());
        let files = match bucket.filter(|_| !self.is_public) {
            Some(bucket) => usage(console, bucket).await?.objects,
            None => 0,
        };
        let mut amount = count(files, "file");
        // The usage includes old versions and old deploys, which stay private.
        if bucket.is_some_and(|bucket| bucket.versioned) || self.kinds.has(SettingKind::Site) {
            amount.insert_str(0, "up to ");
        }
        let reads_through = self.kinds.has(SettingKind::ReadThrough);
        let others = if reads_through {
            "all its files in the old store, "
        } else {
            ""
        };
        let summary = match self.is_public {
            true => format!("Everybody may already read the files of bucket {name}."),
            false => format!(
                "Publishing makes {amount} of bucket {name} public, {others}and every file that is added later."
            ),
        };
        let exposes = !self.is_public && (files > 0 || reads_through);
        let fields =
            json!({"bucket": name, "files": files, "exposes_files": exposes, "summary": summary});
        done(summary, fields)
    }

    /// Adds the state of the bucket to the error of a `publish` that has not changed it.
    pub(crate) fn unchanged(&self, error: &CommandError) -> CommandError {
        let name = self.name;
        let state = match (&self.bucket, self.is_public) {
            (None, _) => "was not created".into(),
            (_, false) => "is unchanged".into(),
            (_, true) => format!(
                "was already open to everybody who reaches this node; `trousseau site unpublish {name}` ends that"
            ),
        };
        CommandError::Failed(format!(
            "{error}\nBucket {name} {state}. Run the command again when the cause is fixed."
        ))
    }

    /// Makes the bucket a public web site, and keeps an existing website configuration. Only the
    /// last write grants access, so a crash before it exposes nothing.
    pub(crate) async fn apply(&self, console: &Console) -> Result<(), CommandError> {
        let name = self.name;
        if self.bucket.is_none() {
            if application_at(console, name).await.is_some() {
                return Ok(()); // its site needs only the certificate
            }
            create(console, name).await?;
        }
        let (bucket, kinds) = find(console, name).await?;
        let open = async {
            if !kinds.has(SettingKind::Website) {
                website::website(console, name, website::Options::default()).await?;
            }
            public::make_public(console, &bucket, kinds).await
        };
        let policy = get(console, &bucket, kinds, SettingKind::Policy).await?;
        let Err(error) = open.await else {
            return Ok(());
        };
        // A write that timed out may have taken effect.
        let undo = async {
            if self.bucket.is_none() {
                return delete(console, name).await.map(drop);
            }
            let policy = policy.map(|text| String::from_utf8_lossy(&text).into());
            set(console, &bucket, SettingKind::Policy, policy).await?;
            match kinds.has(SettingKind::Website) {
                true => Ok(()),
                false => set(console, &bucket, SettingKind::Website, None).await,
            }
        };
        Err(match undo.await {
            Ok(()) => self.unchanged(&error),
            Err(_) => CommandError::Failed(format!(
                "{error}\nBucket {name} may be public now. Run the command again, or `trousseau site unpublish {name}`."
            )),
        })
    }
}

/// `unpublish BUCKET`. The owner's own policy statements and ACLs are disabled, not deleted.
pub(crate) async fn unpublish(console: &Console, name: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    public::change_policy(console, &bucket, kinds, false).await?;
    let policy = public::policy(console, &bucket, kinds).await?;
    let is_public = policy.as_ref().is_some_and(Policy::is_public);
    let before = public::access_block(console, &bucket, kinds).await?;
    let (mut block, mut lines) = (before, Vec::new());
    if is_public {
        block.restrict_public_buckets = true;
        lines.push("Its policy has other public statements. RestrictPublicBuckets in its PublicAccessBlock disables them for visitors; they still apply to every access key.".to_owned());
    }
    if kinds.has(SettingKind::AccessLists) {
        block.ignore_public_acls = true;
        lines.push("IgnorePublicAcls in its PublicAccessBlock disables public ACLs.".into());
    }
    if block != before {
        let document = Some(block.to_xml());
        set(console, &bucket, SettingKind::PublicAccessBlock, document).await?;
    }
    tokio::time::sleep(stored_sites::CACHE_TTL).await;
    let mut routes = Vec::new();
    if !is_public && policy.as_ref().is_some_and(Policy::may_allow_anonymous) {
        routes.push(format!("Its policy admits some addresses without a key: `trousseau bucket explain {name}/KEY` names the statement, `aws s3api put-bucket-policy` changes it."));
    }
    if kinds.has(SettingKind::Functions) {
        routes.push(format!("Everybody may call its functions, which can read its files: `trousseau function deny {name}` stops them."));
    }
    if !kinds.has(SettingKind::SitePassword)
        && let Some(application) = application_at(console, name).await
    {
        routes.push(format!("The application {application} serves this site: `trousseau app withdraw {application} --site` stops that."));
    }
    if !routes.is_empty() {
        let text = [routes, lines].concat().join("\n");
        return Err(CommandError::Failed(format!(
            "bucket {name} is unpublished, but not private yet.\n{text}"
        )));
    }
    lines.insert(0, format!("Bucket {name} is now private. Access keys keep their rights, and presigned links work until they expire."));
    done(
        lines.join("\n"),
        json!({"bucket": bucket.name, "public": false}),
    )
}
