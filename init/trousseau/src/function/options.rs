//! The options of `trousseau function`.

use http::HeaderMap;
use protocol::functions::is_function_name;
use stored_functions::{Access, Limits, Manifest};

pub(super) struct Options<'a> {
    /// The command and its arguments.
    pub(super) words: Vec<&'a str>,
    pub(super) bucket: String,
    /// The S3 endpoint of a bucket's owner; `None`: the operator's node.
    pub(super) endpoint: Option<&'a str>,
    /// The limits that are named: option and value.
    pub(super) limits: Vec<[&'a str; 2]>,
    pub(super) manifest: Manifest,
    pub(super) on_upload: Option<&'a str>,
    pub(super) every: Option<&'a str>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(all: &[&'a str]) -> Result<Self, String> {
        let mut options = Self {
            words: Vec::new(),
            bucket: String::new(),
            endpoint: None,
            limits: Vec::new(),
            manifest: Manifest::read(&HeaderMap::new(), Limits::DEFAULT),
            on_upload: None,
            every: None,
        };
        let (mut words, manifest) = (all.iter().copied(), &mut options.manifest);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word {
                _ if !word.starts_with("--") => options.words.push(word),
                "--bucket" => options.bucket = value()?.into(),
                "--endpoint" => options.endpoint = Some(value()?),
                _ if all.first() != Some(&"deploy") => {
                    return Err(format!("{word} is not an option here"));
                }
                "--public" => manifest.is_public = true,
                "--read" if manifest.access == Access::Write => {}
                "--read" => manifest.access = Access::Read,
                "--write" => manifest.access = Access::Write,
                "--memory" | "--seconds" => options.limits.push([word, value()?]),
                "--on-upload" => options.on_upload = Some(value()?),
                "--every" => options.every = Some(value()?),
                "--env" => {
                    let (name, value) = value()?.split_once('=').ok_or("--env needs NAME=VALUE")?;
                    manifest.environment.insert(name.into(), value.into());
                }
                _ => return Err(format!("{word} is not an option of `function deploy`")),
            }
        }
        manifest.is_public |= options.on_upload.or(options.every).is_none();
        options.checked()
    }

    fn checked(mut self) -> Result<Self, String> {
        match self.words.as_slice() {
            ["deploy", name, _] | ["logs" | "remove", name] if !is_function_name(name) => {
                return Err(format!(
                    "{name:?}: a name has a-z, 0-9 and '-', and begins with a letter"
                ));
            }
            ["deploy", name, _] | ["logs" | "remove" | "list", name] if self.bucket.is_empty() => {
                self.bucket = (*name).into()
            }
            ["deploy", _, _] | ["logs" | "remove", _] | ["list"] if !self.bucket.is_empty() => {}
            _ => return Err("usage:".into()),
        }
        if let Some(every) = self
            .every
            .filter(|every| protocol::verbs::duration_ms(every).is_none())
        {
            return Err(format!(
                "--every {every}: expected a time such as 5m, 6h or 1d"
            ));
        }
        self.limits_within(Limits::MAX)?;
        Ok(self)
    }

    /// The named limits, and those of `most` for the others.
    pub(super) fn limits_within(&self, most: Limits) -> Result<Limits, String> {
        let mut limits = most;
        for [option, value] in &self.limits {
            let set = limits.set(option.trim_start_matches('-'), value, most);
            set.map_err(|why| format!("{option} {value}: {why}"))?;
        }
        Ok(limits)
    }
}
