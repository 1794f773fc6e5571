//! Trousseau-specific operations for the deploys, the password and the login of a web site. See
//! `docs/operations/sites.md`.

use super::bucket_settings::{self, body_within};
use super::site_store::{self, check_right, switch};
use crate::request::Request;
use crate::site_archives::{Job, Task};
use http::StatusCode;
use object_http::budget::Share;
use object_http::response::{self, Chunk, Response, ResponseBody};
use protocol::bucket_settings::SettingKind;
use protocol::site_login::SiteLogin;
use protocol::units::duration_ms;
use s3_wire::error::{ErrorCode, S3Error};
use serde::Serialize;
use std::time::Duration;
use stored_sites::{ARCHIVE_BYTES_MAX, Description, Password, STATE_BYTES_MAX, State};
use tokio::time::timeout;

/// The length limit of a password's hash.
const HASH_BYTES_MAX: usize = 256;
/// The length limit of a login, as JSON.
const LOGIN_BYTES_MAX: usize = 16 * 1024;
/// The timeout for receiving an archive. The upload holds memory that other deploys may be waiting
/// for.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);

/// GetBucketSite: the deploys, and whether visitors can see them.
pub(super) async fn describe(request: &Request<'_>) -> Result<Response, S3Error> {
    check_right(request).await?;
    let admission = &request.admission;
    let name = &admission.bucket()?.name;
    let programs = protocol::functions::bucket_for(name);
    let login = login(request).await?;
    json(&Description {
        addresses: request.site_addresses.for_bucket(name),
        is_website: admission.has_setting(SettingKind::Website),
        is_public: admission
            .bucket_policy()
            .is_some_and(|policy| policy.is_public()),
        has_password: admission.has_setting(SettingKind::SitePassword) && login.is_none(),
        login,
        functions_bucket: admission
            .has_setting(SettingKind::Functions)
            .then_some(programs),
        state: site_store::state(request).await?,
    })
}

/// PutBucketSiteState: atomically replaces the site's state, which selects the live deploy.
/// `PreconditionFailed` if the state changed concurrently.
pub(super) async fn put_state(request: &mut Request<'_>) -> Result<Response, S3Error> {
    check_right(request).await?;
    let document = body_within(request, STATE_BYTES_MAX).await?;
    let state: State =
        serde_json::from_slice(&document).map_err(|error| invalid(error.to_string()))?;
    switch(request, SettingKind::Site, Some(state.to_setting())).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// PutBucketSite: deploys the archive in the body. With `site-rollback`, switches to an earlier
/// deploy instead.
pub(super) async fn deploy_archive(request: &mut Request<'_>) -> Result<Response, S3Error> {
    check_right(request).await?;
    if !request.admission.has_setting(SettingKind::Website) {
        let error = S3Error::new(ErrorCode::NoSuchWebsiteConfiguration);
        return Err(error.and("BucketName", request.bucket_name()));
    }
    if let Some(id) = request.parameters.query.get("site-rollback") {
        if request.announced_bytes() > 0 || request.parameters.query.get("site-preview").is_some() {
            return Err(invalid("A rollback takes no archive and no site-preview."));
        }
        let task = Task::Rollback((!id.is_empty()).then(|| id.to_owned()));
        let share = request.deployer.reserve(0).await?;
        return run(request, task, share).await;
    }
    let preview = request.parameters.query.get("site-preview").map(|text| {
        duration_ms(text).ok_or(S3Error::argument(
            "Expected a duration such as 7d.",
            "site-preview",
            text,
        ))
    });
    let preview_ms = preview.transpose()?;
    let share = request.deployer.reserve(request.announced_bytes()).await?;
    let archive = timeout(
        ARCHIVE_TIMEOUT,
        request.document(ARCHIVE_BYTES_MAX as usize),
    )
    .await;
    let too_slow = "The archive did not arrive in time. `trousseau site deploy` has no time limit.";
    let archive = archive.or(Err(S3Error::with(ErrorCode::RequestTimeout, too_slow)))??;
    let task = Task::Deploy {
        archive,
        random: runtime::random_u64(),
        preview_ms,
    };
    run(request, task, share).await
}

/// Runs a task on the deploy thread, and responds with its outcome.
async fn run(request: &Request<'_>, task: Task, share: Share) -> Result<Response, S3Error> {
    let (calls, receiver) = tokio::sync::mpsc::channel(1);
    request.deployer.submit(Job {
        task,
        _share: share,
        calls,
    });
    let outcome = site_store::serve(request, receiver).await?;
    let name = &request.admission.bucket()?.name;
    let addresses = request.site_addresses.for_bucket(name);
    json(&outcome.to_json(request.bucket_name(), &addresses))
}

/// PutBucketSitePassword: the body is the hash, so the password itself is never sent. With
/// `site-password=login`, it is a [`SiteLogin`]. Each replaces the other.
pub(super) async fn put_password(request: &mut Request<'_>) -> Result<Response, S3Error> {
    let document = if is_about_login(request) {
        let body = body_within(request, LOGIN_BYTES_MAX).await?;
        let login: SiteLogin =
            serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
        login.check().map_err(invalid)?;
        login.to_setting(&[]) // Metadata identifies the groups.
    } else {
        let hash = body_within(request, HASH_BYTES_MAX).await?;
        Password::parse(&hash).ok_or(invalid("The body is not the hash of a password."))?;
        hash
    };
    switch(request, SettingKind::SitePassword, Some(document)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// DeleteBucketSitePassword. It removes only the kind of protection that the request names.
pub(super) async fn delete_password(request: &Request<'_>) -> Result<Response, S3Error> {
    let has_login = login(request).await?.is_some();
    if request.admission.has_setting(SettingKind::SitePassword)
        && has_login != is_about_login(request)
    {
        let why = match has_login {
            true => "The site has a login, not a password; see `trousseau site login --off`.",
            false => "The site has a password, not a login; see `trousseau site password --none`.",
        };
        return Err(S3Error::with(ErrorCode::InvalidBucketState, why));
    }
    switch(request, SettingKind::SitePassword, None).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

fn is_about_login(request: &Request<'_>) -> bool {
    request.parameters.query.get("site-password") == Some("login")
}

async fn login(request: &Request<'_>) -> Result<Option<SiteLogin>, S3Error> {
    if !request.admission.has_setting(SettingKind::SitePassword) {
        return Ok(None);
    }
    let document = bucket_settings::read(request, SettingKind::SitePassword).await?;
    Ok(document.as_deref().and_then(SiteLogin::from_setting))
}

fn invalid(message: impl Into<String>) -> S3Error {
    S3Error::with(ErrorCode::InvalidRequest, message)
}

fn json(value: &impl Serialize) -> Result<Response, S3Error> {
    let text = serde_json::to_string(value).or(Err(ErrorCode::InternalError))? + "\n";
    let mut response = response::empty(StatusCode::OK);
    *response.body_mut() = ResponseBody::of(Chunk::Bytes(text.into()));
    response::set(&mut response, "content-type", "application/json");
    Ok(response)
}
