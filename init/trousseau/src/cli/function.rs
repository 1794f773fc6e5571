//! `trousseau function deploy`, `list`, `logs` and `remove`. They are S3 requests, so a bucket
//! owner needs only an access key. For the operator, `deploy` also prepares the node.

mod options;

use crate::local_s3::LocalS3;
use crate::output::Output;
use crate::running_node::{enable_web, field, query};
use crate::static_program;
use http::{HeaderMap, HeaderValue, Method};
pub(super) use options::Command;
use options::{DeployOptions, Function, Location};
use protocol::functions::{Language, QUEUE};
use protocol::metadata::{Destination, EventKind, EventPattern, NotificationRule};
use s3_client::Bucket;
use s3_wire::settings::{notification_to_xml, parse_notification};
use s3_wire::xml::Tagging;
use serde_json::json;
use servers::{Architecture, Server, State};
use std::io::Read;
use std::path::Path;
use store_commands::LimitOptions;
use stored_functions::{
    Access, CLOCK, EVENTS, FUNCTION_CACHE_TTL, LOGS, Limits, Manifest, PROGRAM_BYTES_MAX, PROGRAMS,
    bucket_for,
};

/// A bucket, and the companion bucket that stores its functions.
struct Buckets {
    name: String,
    site: Bucket,
    functions: Bucket,
    /// The site's URL; known only when using the local node.
    site_url: Option<String>,
}

impl Command {
    /// Returns `None` if the command must be sent to the node.
    pub(super) fn run(self, data: &Path) -> Option<Result<Output, String>> {
        Some(match self {
            Self::Deploy(options) => deploy(data, &options),
            Self::List { name, location } => {
                with_buckets(data, &location, &name.unwrap_or_default(), Buckets::list)
            }
            Self::Logs(Function { name, location }) => {
                with_buckets(data, &location, &name, |buckets| buckets.logs(&name))
            }
            Self::Remove(Function { name, location }) => {
                with_buckets(data, &location, &name, |buckets| buckets.remove(&name))
            }
            Self::OfNode(_) => return None,
        })
    }
}

fn deploy(data: &Path, options: &DeployOptions) -> Result<Output, String> {
    let (Function { name, location }, path) = (&options.function, &options.program);
    let program = read_program(path, options.language())
        .map_err(|why| format!("{}: {why}", path.display()))?;
    if location.endpoint.is_none() {
        options
            .language()
            .map_or(Ok(()), |language| check_runtime(data, language))?;
        let bucket = location.bucket.as_ref().unwrap_or(name);
        prepare_node(data, bucket, &options.limits)?;
    }
    with_buckets(data, location, name, |buckets| {
        buckets.deploy(&program, options)
    })
}

/// Runs `action` on the buckets at `location`. `default` is the bucket to use if `--bucket` is
/// absent.
fn with_buckets(
    data: &Path,
    location: &Location,
    default: &str,
    action: impl FnOnce(&Buckets) -> Result<Output, String>,
) -> Result<Output, String> {
    let mut name = location.bucket.as_deref().unwrap_or(default).to_owned();
    let (mut own, mut site_url) = (None, None);
    if location.endpoint.is_none() {
        let bucket = query(data, &["bucket", "info", &name])?;
        name = field(&bucket, "name").into();
        site_url = Some(field(&bucket, "site_url").to_owned());
        own = Some(LocalS3::open(data)?);
    }
    let open = |bucket: &str| match &own {
        Some(own) => own.bucket(bucket),
        None => Ok(Bucket::at(
            location.endpoint.as_deref().unwrap_or_default(),
            bucket,
        )?),
    };
    action(&Buckets {
        site: open(&name)?,
        functions: open(&bucket_for(&name))?,
        name,
        site_url,
    })
}

fn read_program(
    path: &Path,
    language: Option<Language>,
) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(u64::from(PROGRAM_BYTES_MAX) + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > PROGRAM_BYTES_MAX as usize {
        return Err(format!(
            "larger than {} MiB; strip or minify it",
            PROGRAM_BYTES_MAX >> 20
        )
        .into());
    }
    if language.is_some() {
        return Ok(bytes);
    }
    let architecture = Architecture::of_program(&bytes).ok_or(
        "not a Linux executable for x86-64 or aarch64; the name of a script ends with .py, .js, .mjs or .cjs",
    )?;
    if static_program::needs_loader(&bytes) {
        return Err(
            "dynamically linked; the sandbox has no libraries, so link it statically".into(),
        );
    }
    if architecture != Architecture::HOST {
        crate::output::warn(&format!(
            "this program runs only on {architecture} nodes, and this computer is {}",
            Architecture::HOST
        ));
    }
    Ok(bytes)
}

fn check_runtime(data: &Path, language: Language) -> Result<(), String> {
    let is_runtime = |one: &Server| one.runtime == Some(language) && one.state == State::Serves;
    let name = language.as_str();
    let installed = apps::installed(data).map_err(|error| error.to_string())?;
    match installed.iter().any(is_runtime) {
        true => Ok(()),
        false => Err(format!(
            "this node has no runtime for {name}; install one with `trousseau app install IMAGE --runtime {name}`"
        )),
    }
}

/// Sets up whatever is still missing: the bucket, an address for web sites, and the permission to
/// run functions.
fn prepare_node(data: &Path, bucket: &str, limits: &LimitOptions) -> Result<(), String> {
    let fields = query(data, &["bucket", "info", bucket])
        .or_else(|_| query(data, &["bucket", "create", bucket]))?;
    enable_web(data, crate::output::notice)?;
    if fields.get("functions") != Some(&true.into()) {
        let Limits { memory_mb, seconds } = limits.or(Limits::DEFAULT);
        let (memory, seconds) = (memory_mb.to_string(), seconds.to_string());
        let limits = ["--memory", &memory, "--seconds", &seconds];
        query(
            data,
            &[&["function", "allow", bucket][..], &limits].concat(),
        )?;
    }
    Ok(())
}

/// The manifest of a function, within the limits that the operator has `granted`.
fn manifest(options: &DeployOptions, granted: Limits) -> Result<Manifest, String> {
    let limits = options.limits.or(granted);
    if limits.memory_mb > granted.memory_mb || limits.seconds > granted.seconds {
        let Limits { memory_mb, seconds } = granted;
        return Err(format!(
            "at most --memory {memory_mb} and --seconds {seconds} are allowed"
        ));
    }
    Ok(Manifest {
        limits,
        access: match (options.write, options.read) {
            (true, _) => Access::Write,
            (false, true) => Access::Read,
            (false, false) => Access::None,
        },
        is_public: options.public || options.on_upload.is_none() && options.every.is_none(),
        language: options.language(),
        environment: options.env.iter().cloned().collect(),
    })
}

impl Buckets {
    fn list(&self) -> Result<Output, String> {
        let keys = self.functions.list(PROGRAMS)?;
        Ok(lines(
            keys.iter().filter_map(|key| key.strip_prefix(PROGRAMS)),
        ))
    }

    fn deploy(&self, program: &[u8], options: &DeployOptions) -> Result<Output, String> {
        let name = &options.function.name;
        let (on_upload, every) = (options.on_upload.as_deref(), options.every.as_deref());
        let advice = |why| {
            format!(
                "{why}; the operator can change this with `trousseau function allow {}`",
                self.name
            )
        };
        let (granted, usual_url) = self.grant().map_err(advice)?;
        let manifest = manifest(options, granted).map_err(advice)?;
        // Subscribe first, because S3 can reject the rule. Events queue until the program exists.
        self.subscribe(name, on_upload)?;
        let (functions, headers) = (&self.functions, manifest.headers());
        let (key, schedule) = (format!("{PROGRAMS}{name}"), format!("{CLOCK}{name}"));
        functions.request(Method::PUT, Some(&key), "", headers, program)?;
        match every {
            Some(every) => functions.put(&schedule, every.as_bytes())?,
            None => functions.delete(&schedule)?,
        }
        std::thread::sleep(FUNCTION_CACHE_TTL);
        let url = manifest
            .is_public
            .then(|| format!("{}/{name}", self.site_url.as_ref().unwrap_or(&usual_url)));
        let uploads = on_upload.map(|prefix| self.site.object_url(prefix));
        let fields = json!({"name": name, "bucket": self.name, "url": url});
        let sentences = [
            url.map(|url| format!("{name} is available at {url}\n")),
            uploads.map(|path| format!("{name} is called for each upload to {path}\n")),
            every.map(|every| format!("{name} is called every {every}\n")),
        ];
        Ok((sentences.into_iter().flatten().collect(), fields))
    }

    /// The limits and the address of the site, as `function allow` has recorded them.
    fn grant(&self) -> Result<(Limits, String), String> {
        let xml = self
            .functions
            .request(Method::GET, None, "tagging", HeaderMap::new(), &[])?;
        let (mut limits, mut url) = (Limits::DEFAULT, String::new());
        let tagging = Tagging::parse(&xml, usize::MAX).map_err(|error| error.to_string())?;
        for (name, value) in tagging.tags {
            match name.as_str() {
                "site" => url = value,
                _ => drop(limits.set(&name, &value, Limits::MAX)),
            }
        }
        Ok((limits, url))
    }

    /// Sets or removes one function's notification rule, and keeps the bucket's other rules.
    fn subscribe(&self, name: &str, prefix: Option<&str>) -> Result<(), String> {
        let mut headers = HeaderMap::new();
        let xml = self
            .site
            .request(Method::GET, None, "notification", headers.clone(), &[])?;
        let before = parse_notification(&xml).map_err(|error| error.to_string())?;
        let mut after = before.clone();
        after
            .rules
            .retain(|rule| rule.webhook != QUEUE || rule.id != name);
        after.rules.extend(prefix.map(|prefix| NotificationRule {
            id: name.into(),
            destination: Destination::CloudFunction,
            webhook: QUEUE.into(),
            events: vec![EventPattern::Family(EventKind::Put)],
            prefix: (!prefix.is_empty()).then(|| prefix.into()),
            suffix: None,
        }));
        if after != before {
            let skip = "x-amz-skip-destination-validation";
            headers.insert(skip, HeaderValue::from_static("true"));
            let (site, xml) = (&self.site, notification_to_xml(&after));
            site.request(Method::PUT, None, "notification", headers, xml.as_bytes())?;
        }
        Ok(())
    }

    /// The object key of the function's program.
    fn find(&self, name: &str) -> Result<String, String> {
        let key = format!("{PROGRAMS}{name}");
        let exists = self.functions.list(&key)?.contains(&key);
        exists.then_some(key).ok_or(format!(
            "no function {name}; see `trousseau function list BUCKET`"
        ))
    }

    /// The log lines from all nodes, sorted by time.
    fn logs(&self, name: &str) -> Result<Output, String> {
        self.find(name)?;
        let mut text = String::new();
        for key in self.functions.list(&format!("{LOGS}{name}/"))? {
            text += &String::from_utf8_lossy(&self.functions.get(&key, None)?.unwrap_or_default());
        }
        let mut all: Vec<&str> = text.lines().collect();
        all.sort_by_key(|line| line.split(' ').next());
        Ok(lines(all.into_iter()))
    }

    fn remove(&self, name: &str) -> Result<Output, String> {
        let program = self.find(name)?;
        self.subscribe(name, None)?;
        self.functions.delete(&format!("{CLOCK}{name}"))?;
        self.functions.delete(&program)?;
        std::thread::sleep(FUNCTION_CACHE_TTL);
        for folder in [EVENTS, LOGS] {
            self.functions
                .list(&format!("{folder}{name}/"))?
                .iter()
                .try_for_each(|key| self.functions.delete(key))?;
        }
        Ok((
            format!("Removed function {name}.\n"),
            json!({"removed": name}),
        ))
    }
}

/// Replaces control characters, so that bucket owners cannot inject terminal escape sequences.
fn lines<'a>(lines: impl Iterator<Item = &'a str>) -> Output {
    let lines: Vec<_> = lines
        .map(|line| line.replace(char::is_control, "\u{fffd}"))
        .collect();
    (
        lines.iter().flat_map(|line| [line, "\n"]).collect(),
        json!(lines),
    )
}
