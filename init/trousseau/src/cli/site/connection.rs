//! The bucket of a site, on this node or at an S3 endpoint.

use crate::local_s3::{LocalS3, describe_node};
use crate::output::notice;
use crate::running_node::{enable_web, field, query};
use clap::Args;
use http::{HeaderMap, Method};
use protocol::site_login::SiteLogin;
use s3_client::{Bucket, Failure};
use s3_wire::settings::WebsiteConfiguration;
use site_deploy::{Result, Store};
use std::path::Path;
use stored_sites::{Addresses, Description, PREFIX, Password, State};

/// The number of files that are compressed and uploaded concurrently.
const THREADS: usize = 8;
/// The hint after a denied request.
const RIGHTS: &str = "The key needs --read and --write on the bucket, --owner to change the password or the login, and --create-buckets for a new site";

#[derive(Args)]
pub(in crate::cli) struct Target {
    /// The site: the name or an alias of its bucket.
    #[arg(long, value_name = "NAME", value_parser = site_name)]
    pub(super) site: String,
    /// Use this S3 endpoint instead of the local node, with the key in AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_SESSION_TOKEN if it is temporary.
    #[arg(long, value_name = "URL")]
    pub(super) endpoint: Option<String>,
}

pub(super) struct Connection<'a> {
    pub(super) name: String,
    deploys: Deploys,
    /// The data directory of the local node, and its S3 endpoint.
    local: Option<(&'a Path, LocalS3<'a>)>,
}

/// The objects below [`PREFIX`].
struct Deploys(Bucket);

pub(super) fn site_name(name: &str) -> Result<String> {
    let checked = s3_wire::names::check_name_or_alias(name);
    checked.map(|()| name.into()).map_err(|error| error.message)
}

/// Formats an error that concerns the whole bucket.
fn without_prefix(failure: Failure) -> String {
    failure.0.replace(PREFIX, "")
}

impl Target {
    pub(super) fn open<'a>(&self, data: &'a Path) -> Result<Connection<'a>> {
        let path = format!("{}/{PREFIX}", self.site);
        let (bucket, local) = match &self.endpoint {
            Some(endpoint) => (Bucket::at(endpoint, &path).map_err(without_prefix)?, None),
            None => {
                let s3 = LocalS3::open(data)?;
                (s3.bucket(&path)?, Some((data, s3)))
            }
        };
        let (name, deploys) = (self.site.clone(), Deploys(bucket.with_denial_hint(RIGHTS)));
        Ok(Connection {
            name,
            deploys,
            local,
        })
    }

    /// The application that has this site. Only the local node can tell.
    pub(super) fn application(&self, data: &Path) -> Option<String> {
        self.endpoint.is_none().then_some(())?;
        let found = query(data, &["site-application", &self.site]).ok()?;
        Some(found.get("application")?.as_str()?.into())
    }

    /// Whether the node is known to have no `console.url` with https.
    pub(super) fn lacks_issuer(&self, data: &Path) -> bool {
        self.endpoint.is_none()
            && query(data, &["console-url"]).is_ok_and(|found| {
                let url = found.get("url").and_then(|url| url.as_str());
                !url.is_some_and(|url| url.starts_with("https://"))
            })
    }

    /// Creates a private bucket if there is none, and returns whether it did.
    pub(super) fn create(&self, data: &Path) -> Result<bool> {
        if self.endpoint.is_some() {
            let bucket = self.open(data)?.deploys;
            let create = || bucket.request(Method::PUT, "", &[]);
            return Ok(bucket.0.is_missing()?.then(create).transpose()?.is_some());
        }
        describe_node(data)?; // fails if the node is not running
        let is_missing = query(data, &["bucket", "info", &self.site]).is_err();
        let create = || query(data, &["bucket", "create", &self.site]);
        Ok(is_missing.then(create).transpose()?.is_some())
    }

    /// Stores a password or a login with `set`. For the site of an application, it is a setting
    /// of a private bucket with the site's name.
    pub(super) fn protect<'a>(
        &self,
        data: &'a Path,
        may_create: bool,
        is_application: bool,
        set: &dyn Fn(&Connection<'_>) -> Result<()>,
    ) -> Result<Connection<'a>> {
        let is_new = (may_create || is_application) && self.create(data)?;
        let site = self.open(data)?;
        if let Err(why) = set(&site) {
            if is_new && !is_application {
                // Otherwise a second attempt would find the bucket, and not publish it.
                let _ = site.deploys.request(Method::DELETE, "", &[]);
            }
            return Err(why);
        }
        if is_new && !is_application {
            // An S3 endpoint reveals an application only by this refusal.
            let _refusal = site.publish()?;
        }
        Ok(site)
    }

    /// A missing bucket is created as a public web site. An existing one is never made public.
    pub(super) fn open_or_create<'a>(&self, data: &'a Path) -> Result<Connection<'a>> {
        if let Some(application) = self.application(data) {
            return Err(format!(
                "{} is the site of the application {application}; choose another name",
                self.site
            ));
        }
        let (is_new, site) = (self.create(data)?, self.open(data)?);
        if is_new && let Err(why) = site.publish().flatten() {
            let _ = site.deploys.request(Method::DELETE, "", &[]);
            return Err(why);
        }
        Ok(site)
    }
}

impl Connection<'_> {
    pub(super) fn store(&self) -> &dyn Store {
        &self.deploys
    }

    pub(super) fn describe(&self) -> Result<Description> {
        self.deploys.describe()
    }

    /// Makes a new bucket a public web site. The inner error: an application has this site.
    pub(super) fn publish(&self) -> Result<Result<()>> {
        let name = &self.name;
        let website = WebsiteConfiguration::Pages {
            index: "index.html".into(),
            error: None,
            rules: Vec::new(),
        };
        // First, because it is refused if the host name has another owner.
        let (bucket, xml) = (&self.deploys.0, website.to_xml());
        let stored = bucket.try_put_setting("website", xml.as_bytes(), "InvalidBucketState");
        if let Err(why) = stored.map_err(without_prefix)? {
            return Ok(Err(without_prefix(why)));
        }
        notice(&format!("Creating bucket {name} as a public web site.\n"));
        if let Some((data, _)) = &self.local {
            return query(data, &["bucket", "website", name, "--public"]).map(|_| Ok(()));
        }
        let policy = store_commands::public_policy(name).unwrap_or_default();
        self.deploys
            .request(Method::PUT, "policy", policy.as_bytes())
            .map(|_| Ok(()))
    }

    /// The names of the site's functions.
    pub(super) fn functions(&self, target: &Target) -> Result<Vec<String>> {
        let Some(bucket) = self.describe()?.functions_bucket else {
            return Ok(Vec::new());
        };
        let path = format!("{bucket}/{}", stored_functions::PROGRAMS);
        let programs = match &self.local {
            Some((_, s3)) => s3.bucket(&path)?,
            None => Bucket::at(target.endpoint.as_deref().unwrap_or_default(), &path)?,
        };
        Ok(programs.list("")?)
    }

    /// Makes the local node serve web sites, if it does not yet.
    pub(super) fn enable_web(&self) -> Result<()> {
        self.local
            .as_ref()
            .map_or(Ok(()), |(data, _)| enable_web(data, crate::output::notice))
    }

    /// Adds the local node's own address to the addresses that S3 reported (`described`).
    pub(super) fn addresses(&self, mut described: Addresses) -> Result<Addresses> {
        if let Some((data, _)) = &self.local {
            let pattern = query(data, &["site-url", "*"])?;
            described.subdomain =
                Some(field(&pattern, "url").to_owned()).filter(|url| !url.is_empty());
        }
        Ok(described)
    }

    pub(super) fn set_login(&self, login: Option<&SiteLogin>) -> Result<()> {
        let (method, body) = match login {
            Some(login) => (Method::PUT, serde_json::json!(login).to_string()),
            None => (Method::DELETE, String::new()),
        };
        self.deploys
            .request(method, "site-password=login", body.as_bytes())
            .map(drop)
    }

    pub(super) fn set_password(&self, password: Option<&Password>) -> Result<()> {
        let (method, hash) = match password {
            Some(password) => (Method::PUT, password.to_text()),
            None => (Method::DELETE, String::new()),
        };
        self.deploys
            .request(method, "site-password", hash.as_bytes())
            .map(drop)
    }
}

impl Deploys {
    /// Sends a bucket-level request.
    fn request(&self, method: Method, query: &str, body: &[u8]) -> Result<Vec<u8>> {
        let response = self.0.request(method, None, query, HeaderMap::new(), body);
        response.map_err(without_prefix)
    }

    fn describe(&self) -> Result<Description> {
        let body = self.request(Method::GET, "site", &[])?;
        let unknown = format!("{} does not support deploys", self.0.endpoint());
        serde_json::from_slice(&body).or(Err(unknown))
    }
}

impl Store for Deploys {
    fn threads(&self) -> usize {
        THREADS
    }

    fn state(&self) -> Result<State> {
        Ok(self.describe()?.state)
    }

    fn replace_state(&self, state: &State) -> Result<bool> {
        let body = serde_json::to_vec(state).map_err(|error| error.to_string())?;
        match self.request(Method::PUT, "site-state", &body) {
            Ok(_) => Ok(true),
            Err(_) if self.state().is_ok_and(|now| now.version >= state.version) => Ok(false),
            Err(why) => Err(why),
        }
    }

    fn list(&self) -> Result<Vec<String>> {
        Ok(self.0.list("")?)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.0.get(name, None)?)
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        Ok(self.0.put(name, bytes)?)
    }

    fn delete(&self, name: &str) -> Result<()> {
        Ok(self.0.delete(name)?)
    }
}
