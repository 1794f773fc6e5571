//! Counts how many Compose files below a directory are accepted: `survey DIRECTORY [--warnings]`.
//!
//! `survey FILE` prints the project as JSON, for a comparison with `docker-compose config`.
#![allow(clippy::print_stdout, reason = "a report for the terminal")]

use compose::{Error, Project, ProjectContext, Reason, Settings};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

struct SurveyContext<'a> {
    file: &'a Path,
    /// The required variables, which an operator would set.
    required: BTreeSet<String>,
}

impl ProjectContext for SurveyContext<'_> {
    fn settings(&self) -> Settings {
        let variables = self.required.iter().map(|name| (name.clone(), "1".into()));
        let file_name = self.file.file_name().unwrap_or_default();
        Settings {
            file_name: file_name.to_string_lossy().into(),
            application: "app".into(),
            mapped_paths: BTreeMap::new(),
            has_shared_network: false,
            variables: variables.collect(),
            supplied: Vec::new(),
        }
    }

    fn read(&self, path: &str) -> Result<Option<String>, String> {
        match fs::read_to_string(self.file.with_file_name(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(|error| error.to_string()),
        }
    }

    fn previously_generated(&self, _: &str) -> Option<String> {
        None
    }

    fn random(&self, bytes: &mut [u8]) {
        bytes.fill(0); // Nothing is installed.
    }

    fn site_url(&self) -> Option<String> {
        Some("https://app.example.org".to_owned())
    }
}

fn main() -> io::Result<()> {
    let path = std::env::args().nth(1);
    let path = path.ok_or_else(|| io::Error::other("usage: survey DIRECTORY"))?;
    if Path::new(&path).is_file() {
        let (result, _) = parse(path.as_ref(), &fs::read_to_string(&path)?);
        println!(
            "{}",
            serde_json::to_string(&result.map_err(io::Error::other)?)?
        );
        return Ok(());
    }
    let shows_warnings = std::env::args().any(|argument| argument == "--warnings");
    let mut files = BTreeSet::new();
    find(Path::new(&path), &mut files)?;
    let mut counts = BTreeMap::<_, usize>::new();
    for file in &files {
        let text = fs::read_to_string(file)?;
        if !text.lines().any(|line| line.starts_with("services:")) {
            continue;
        }
        let (verdict, lines) = match parse(file, &text) {
            (Ok(project), false) => ("accepted", project.warnings),
            (Ok(project), true) => ("accepted once required variables are set", project.warnings),
            (Err(Error { problems }), _) => {
                let lines = problems.iter().map(ToString::to_string).collect();
                let mut reasons = problems.iter().map(|problem| &problem.reason);
                if reasons.any(|reason| matches!(reason, Reason::NeedsHostAccess(_))) {
                    ("needs a right on the host", lines)
                } else {
                    ("refused for another reason", lines)
                }
            }
        };
        *counts.entry(verdict).or_default() += 1;
        if shows_warnings || !verdict.starts_with("accepted") {
            println!("{}: {verdict}", file.display());
            lines.iter().for_each(|line| println!("    {line}"));
        }
    }
    for (verdict, count) in counts {
        println!("{count:5} {verdict}");
    }
    Ok(())
}

/// Parses a file, and also returns whether the file has required variables.
fn parse(file: &Path, text: &str) -> (Result<Project, Error>, bool) {
    let required = BTreeSet::new();
    let mut context = SurveyContext { file, required };
    let problems = compose::parse(text, &context).err().map(|e| e.problems);
    for problem in problems.unwrap_or_default() {
        if let Reason::Unset { name, .. } = problem.reason {
            context.required.insert(name);
        }
    }
    (compose::parse(text, &context), !context.required.is_empty())
}

fn find(directory: &Path, files: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            find(&path, files)?;
        } else if path.extension().is_some_and(|e| e == "yml" || e == "yaml") {
            files.insert(path);
        }
    }
    Ok(())
}
