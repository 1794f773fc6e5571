//! Finds each image of an application: in an archive, in the installed version, or in a registry.

use super::Sources;
use super::pull::Downloads;
use crate::{Error, Result};
use servers::{Blueprint, ImageJob, KeptImage};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Where an image is unpacked from.
#[derive(Clone)]
pub(super) enum ImageSource {
    /// With the image's name within a multi-image archive.
    Archives(Vec<PathBuf>, Option<String>),
    Pulled(PathBuf),
    Kept,
}

/// Finds or pulls the images of the application `name`. A single image consists of all `files`.
pub(super) fn find_images(
    name: &str,
    blueprint: &Blueprint,
    sources: &Sources,
    files: &[PathBuf],
    downloads: &mut Downloads<'_>,
) -> Result<BTreeMap<String, ImageSource>> {
    let mut find = |image: &str| {
        let reference = image.parse();
        Ok(
            match reference
                .as_ref()
                .ok()
                .and_then(|one| sources.file_with(one))
            {
                _ if sources.compose.is_none() && !files.is_empty() => {
                    ImageSource::Archives(files.to_vec(), None)
                }
                Some((file, name)) => ImageSource::Archives(vec![file.into()], Some(name)),
                None if sources.kept_image(image).is_some() => ImageSource::Kept,
                None if sources.lacks_record() => return Err(Error::SourcesNotKept(name.into())),
                None => {
                    let reference =
                        reference.map_err(|why| Error::ComposeImage(image.into(), why))?;
                    ImageSource::Pulled(downloads.pull(&reference)?)
                }
            },
        )
    };
    let images = blueprint.images().into_iter();
    images
        .map(|image| Ok((image.to_owned(), find(image)?)))
        .collect()
}

impl Sources {
    /// Tells a job where its image is.
    pub(super) fn fill(&self, source: Option<ImageSource>, job: &mut ImageJob) {
        match source {
            Some(ImageSource::Archives(files, name)) => {
                (job.files, job.name_in_file) = (files, name)
            }
            Some(ImageSource::Pulled(file)) => (job.files, job.is_pulled) = (vec![file], true),
            Some(ImageSource::Kept) | None => {
                job.kept = self.kept_image(&job.image);
                job.is_pulled = job.kept.as_ref().is_some_and(|one| one.is_pulled);
            }
        }
    }

    /// The installed copy of an image, unless it is to be pulled again.
    fn kept_image(&self, name: &str) -> Option<KeptImage> {
        let image = self.kept.as_ref()?.image(name)?;
        (self.is_frozen || !image.is_pulled).then_some(image)
    }

    /// Whether the installed version was to stand in for archives, but does not say which images
    /// they had. A registry may have an unrelated image with the same name.
    fn lacks_record(&self) -> bool {
        let kept = self.kept.as_ref();
        kept.is_some_and(|kept| self.compose.is_none() || !kept.has_images())
    }
}
