//! `bucket website`: configures a bucket as a web site, and makes it public on request.

use super::find;
use super::public::make_public;
use super::settings::{get, set};
use console::report::{Answer, CommandError, done};
use console::{Console, ReadOnlyConsole};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::Bucket;
use s3_wire::settings::WebsiteConfiguration;
use serde_json::{Value, json};

#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// The page for a path that ends with a slash. The default is index.html.
    #[arg(long, value_name = "OBJECT")]
    pub(super) index: Option<String>,
    /// The page for errors.
    #[arg(long, value_name = "OBJECT")]
    pub(super) error: Option<String>,
    /// Let everybody read all objects of the bucket.
    #[arg(long)]
    pub(super) public: bool,
    /// Stop serving the web site. The bucket's policy stays.
    #[arg(long, conflicts_with_all = ["index", "error", "public"])]
    pub(super) none: bool,
}

/// `bucket website`.
pub(super) async fn website(console: &Console, name: &str, options: Options) -> Answer {
    let (index, error, public) = (options.index, options.error, options.public);
    if options.none {
        let (bucket, _) = find(console, name).await?;
        set(console, &bucket, SettingKind::Website, None).await?;
        let sentence = format!(
            "Disabled the web site of bucket {}. Its policy is unchanged.",
            bucket.name
        );
        return done(sentence, json!({"bucket": bucket.name, "website": null}));
    }
    let index = index.as_deref().unwrap_or("index.html");
    let website = WebsiteConfiguration::Pages {
        index: index.to_owned(),
        error,
        rules: Vec::new(),
    };
    // Parsed before it is stored, so that a stored configuration is always valid.
    let document = website.to_xml();
    WebsiteConfiguration::parse(document.as_bytes())
        .map_err(|error| CommandError::Failed(error.message))?;
    let (bucket, kinds) = find(console, name).await?;
    // The objects become public last, because the site is refused if its name has another owner.
    let previous = get(console, &bucket, kinds, SettingKind::Website).await?;
    set(console, &bucket, SettingKind::Website, Some(document)).await?;
    if public && let Err(error) = make_public(console, &bucket, kinds).await {
        let previous = previous.and_then(|document| String::from_utf8(document).ok());
        set(console, &bucket, SettingKind::Website, previous).await?;
        return Err(error);
    }
    let access = match public {
        true => "everybody may read all of its objects",
        false => {
            "it shows only objects that its policy makes public (`--public` makes all of them public)"
        }
    };
    let names = [vec![bucket.name.clone()], bucket.aliases].concat();
    done(
        format!("Bucket {} is now a web site; {access}.", bucket.name),
        json!({"bucket": bucket.name, "names": names, "index": index, "public": public}),
    )
}

/// The bucket's website configuration for `bucket info`.
pub(crate) async fn to_json(
    console: &ReadOnlyConsole,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<Value, CommandError> {
    let document = get(console, bucket, kinds, SettingKind::Website).await?;
    Ok(document.as_deref().map_or(Value::Null, document_to_json))
}

pub(crate) fn document_to_json(document: &[u8]) -> Value {
    match WebsiteConfiguration::parse(document) {
        Ok(WebsiteConfiguration::RedirectAll { host, .. }) => json!({"redirects_to": host}),
        Ok(WebsiteConfiguration::Pages {
            index,
            error,
            rules,
        }) => json!({"index": index, "error": error, "routing_rules": rules.len()}),
        Err(error) => json!({"damaged": error.message}),
    }
}
