//! The set of services that init assigns to this process. It changes when an operator adds or
//! removes a guest.

use crate::{Error, Settings};
use manifests::{BuiltIn, ENCODED_SETTINGS, GUEST_MANIFESTS, Manifest, Policy};
use runtime::Given;
use rustix::fs::{AtFlags, statat};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

/// A manifest's setting with this value is replaced by [`GUEST_MANIFESTS`].
const MANIFESTS: &str = "$manifests";

/// The policy, and the services to run with their programs and settings.
pub(crate) struct Assignment {
    pub(crate) policy: Rc<Policy>,
    /// The programs of services that are not built in, as `program:<service>`.
    programs: Vec<(String, OwnedFd)>,
    /// See [`Settings::services`].
    services: BTreeMap<String, Option<String>>,
    /// See [`Settings::excluded`].
    pub(crate) excluded: Vec<String>,
    /// See [`Settings::variables`].
    variables: BTreeMap<String, String>,
    /// See [`Settings::disk_directories`].
    pub(crate) disk_directories: Vec<String>,
    /// See [`GUEST_MANIFESTS`].
    manifests: String,
}

/// Everything that determines the process of one service.
#[derive(PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) manifest: Manifest,
    pub(crate) settings: Vec<(String, String)>,
    /// The inode of its own sealed program.
    pub(crate) program: Option<u64>,
}

impl Definition {
    /// The settings that the process reads only when it starts.
    pub(crate) fn startup_settings(&self) -> Vec<(&str, String)> {
        let is_live = !self.manifest.live_settings.is_empty();
        let all = self.settings.iter();
        let all = all.filter_map(|(name, value)| match name.as_str() {
            ENCODED_SETTINGS => Some((name.as_str(), startup_fields(&self.manifest, value))),
            GUEST_MANIFESTS if is_live => None,
            name => Some((name, value.clone())),
        });
        all.collect()
    }
}

/// A service's encoded settings without its [`Manifest::live_settings`]. The service restarts when
/// the result changes.
pub fn startup_fields(manifest: &Manifest, encoded: &str) -> String {
    let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_str(encoded) else {
        return encoded.into();
    };
    fields.retain(|name, _| !manifest.live_settings.contains(name));
    serde_json::Value::Object(fields).to_string()
}

impl Assignment {
    /// Takes the manifests and programs from `given`. Unchanged manifests keep the policy of
    /// `previous`.
    pub(crate) fn new(
        given: &mut Given,
        settings: Settings,
        built_in: BuiltIn<'_>,
        previous: Option<&Self>,
    ) -> Result<Self, Error> {
        let manifests = given.setting(GUEST_MANIFESTS).unwrap_or_default();
        let policy = match previous.filter(|one| one.manifests == manifests) {
            Some(previous) => previous.policy.clone(),
            None => {
                let guests: Vec<_> = packed_text::unpack(&manifests)?;
                Rc::new(Policy::with_extra(built_in, &guests).map_err(Error::Manifest)?)
            }
        };
        Ok(Self {
            policy,
            programs: given.descriptors_named("program:"),
            services: settings.services,
            excluded: settings.excluded,
            variables: settings.variables,
            disk_directories: settings.disk_directories,
            manifests,
        })
    }

    /// Like [`Assignment::new`], but from an update that init sends later.
    pub(crate) fn with_update(
        &self,
        mut given: Given,
        built_in: BuiltIn<'_>,
    ) -> Result<Self, Error> {
        let settings = serde_json::from_str(&given.setting(ENCODED_SETTINGS)?)?;
        Self::new(&mut given, settings, built_in, Some(self))
    }

    /// The services to run, in order of rank.
    pub(crate) fn definitions(&self) -> Result<Vec<Definition>, Error> {
        let inode = |program| Some(statat(program, "", AtFlags::EMPTY_PATH).ok()?.st_ino);
        let define = |manifest: &Manifest| {
            Ok(Definition {
                manifest: manifest.clone(),
                settings: self.settings_of(manifest)?,
                program: self.program_of(manifest).and_then(inode),
            })
        };
        let all = self.policy.services().into_iter();
        all.filter(|manifest| self.services.contains_key(&manifest.name))
            .map(define)
            .collect()
    }

    /// The service's own program; `None` if it is built in.
    pub(crate) fn program_of(&self, manifest: &Manifest) -> Option<BorrowedFd<'_>> {
        let name = format!("program:{}", manifest.name);
        let mut programs = self.programs.iter();
        let found = programs.find(|(program, _)| *program == name);
        found.map(|(_, program)| program.as_fd())
    }

    /// The settings of a service: its encoded `Settings` struct if it has one, plus the settings in
    /// its manifest. A value `$name` is replaced by the node's setting of that name, and
    /// [`MANIFESTS`] by the operator's manifests.
    fn settings_of(&self, manifest: &Manifest) -> Result<Vec<(String, String)>, Error> {
        let encoded = self.services.get(&manifest.name).cloned().flatten();
        let mut settings = Vec::from_iter(encoded.map(|text| (ENCODED_SETTINGS.into(), text)));
        for (name, value) in &manifest.settings {
            if value == MANIFESTS {
                settings.push((GUEST_MANIFESTS.into(), self.manifests.clone()));
                continue;
            }
            let value = match value.strip_prefix('$') {
                None => value,
                Some(variable) => {
                    let value = self.variables.get(variable);
                    value.ok_or_else(|| Error::Setting(variable.into()))?
                }
            };
            settings.push((name.clone(), value.clone()));
        }
        Ok(settings)
    }
}
