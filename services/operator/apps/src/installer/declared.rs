//! The installer's part of `export`, `plan` and `apply`.

use super::{Installer, Sources, is_image_name};
use crate::{Context, Error, Result};
use app_commands::Description;
use node_client::output::Output;
use servers::{Declared, KeptSources, ProjectFiles, Server, State, UPLOADED_PROJECTS};

impl<'a> Installer<'a> {
    /// See [`app_commands::Command::DescribeWithRestored`].
    pub(crate) fn describe(
        context: Context<'a>,
        only: Option<&str>,
        declared: &[String],
    ) -> Result<Output> {
        let mut installer = Self::open_local(context)?;
        let mut failure = match only {
            None => installer.sync(super::SYNC_TIMEOUT).err(),
            Some(_) => None,
        };
        let mut all = installer.descriptions(only)?;
        if let Some(Error::Sync(problems)) = &mut failure {
            for (name, _) in problems.extract_if(.., |(name, why)| {
                declared.contains(name) && installer.is_unstarted(name, why)
            }) {
                all.push(installer.describe_unstarted(&name)?);
            }
            if problems.is_empty() {
                failure = None;
            }
        }
        if let Some(why) = failure {
            crate::progress::warn(&format!(
                "this node's list of applications may be outdated: {why}"
            ));
        }
        Ok((String::new(), serde_json::to_value(all)?))
    }

    fn descriptions(&self, only: Option<&str>) -> Result<Vec<Description>> {
        let mut all = Vec::new();
        for server in self
            .servers
            .iter()
            .filter(|one| only.is_none_or(|name| name == one.name))
        {
            let kept = KeptSources(self.change.tree(server));
            let volume = server.volume.filter(|_| only.is_some());
            let files = match server.state {
                State::Stopped => ProjectFiles::default(),
                _ => ProjectFiles::installed(server, &kept, only.is_some())?,
            };
            all.push(Description {
                recipe: only.map_or(Ok(None), |_| crate::recipes::kept(self.data, server))?,
                volume_key: volume.map(|_| self.volume_key(server)).transpose()?,
                ..description(server.clone(), files)
            });
        }
        Ok(all)
    }

    /// Lets the installed images stand in for archives and registries, so that a change of a right
    /// is no update of the program.
    pub(crate) fn complete_sources(&self, name: &str, declared: &Declared, sources: &mut Sources) {
        // The caller's files can be temporary, so `app update` must not look for them.
        let nowhere = self.data.join(UPLOADED_PROJECTS).join("applied");
        let record = |source: &String| match is_image_name(source) {
            true => source.clone(),
            false => nowhere.join(source).display().to_string(),
        };
        sources.recorded = declared.source_names.iter().map(record).collect();
        if let (Some(_), Ok(server)) = (&sources.compose, self.find(name)) {
            let kept = KeptSources(self.change.tree(&server));
            (sources.kept, sources.is_frozen) = (Some(kept).filter(KeptSources::has_images), true);
        }
    }
}

/// Leaves out the credentials, which no plan needs.
pub(super) fn description(mut server: Server, files: ProjectFiles) -> Description {
    (server.key, server.login.secret, server.kept_version) = (None, None, None);
    Description {
        server,
        files,
        volume_key: None,
        recipe: None,
        is_unstarted: false,
    }
}
