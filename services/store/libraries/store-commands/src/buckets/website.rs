//! `bucket website`: configures a bucket as a web site, and makes it public on request.

use super::find;
use super::public::make_public;
use super::settings::{get, set};
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::metadata::Bucket;
use protocol::settings::{SettingKind, SettingKinds};
use s3_wire::settings::WebsiteConfiguration;
use serde_json::{Value, json};

/// `bucket website NAME [--index KEY] [--error KEY] [--public]`, or `--none`.
pub(super) async fn website(console: &Console, name: &str, options: &[&str]) -> Answer {
    if options == ["--none"] {
        let (bucket, _) = find(console, name).await?;
        set(console, &bucket, SettingKind::Website, None).await?;
        let sentence = format!(
            "bucket {} is not a web site any more; its policy is not changed",
            bucket.name
        );
        return Ok(Report::Done(
            sentence,
            json!({"bucket": bucket.name, "website": null}),
        ));
    }
    let (mut index, mut error, mut public) = ("index.html", None, false);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        let mut value = || {
            let value = options.next().copied();
            value.ok_or_else(|| CommandError::Usage(format!("{option} needs a key")))
        };
        match *option {
            "--index" => index = value()?,
            "--error" => error = Some(value()?.to_owned()),
            "--public" => public = true,
            other => {
                return Err(CommandError::Usage(format!(
                    "unknown option {other}; there are --index KEY, --error KEY, --public, --none"
                )));
            }
        }
    }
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
    if public {
        make_public(console, &bucket, kinds).await?;
    }
    set(console, &bucket, SettingKind::Website, Some(document)).await?;
    let access = match public {
        true => "everybody may read all of its objects",
        false => {
            "it shows only objects that its policy makes public (`--public` makes all of them public)"
        }
    };
    let names: Vec<&String> = std::iter::once(&bucket.name)
        .chain(&bucket.aliases)
        .collect();
    Ok(Report::Done(
        format!("bucket {} is a web site; {access}", bucket.name),
        json!({"bucket": bucket.name, "names": names, "index": index, "public": public}),
    ))
}

/// The bucket's website configuration for `bucket info`.
pub(super) async fn shown(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<Value, CommandError> {
    let Some(document) = get(console, bucket, kinds, SettingKind::Website).await? else {
        return Ok(Value::Null);
    };
    Ok(match WebsiteConfiguration::parse(&document) {
        Ok(WebsiteConfiguration::RedirectAll { host, .. }) => json!({"redirects_to": host}),
        Ok(WebsiteConfiguration::Pages {
            index,
            error,
            rules,
        }) => json!({"index": index, "error": error, "routing_rules": rules.len()}),
        Err(error) => json!({"damaged": error.message}),
    })
}
