//! Which installations read a file from the client. Its sender and its reader must agree on that.

/// Whether a remote `app install` with these arguments installs the uploaded file: its source is
/// `-`, or it has neither a source nor `--recipe`. A source precedes the options.
pub fn install_takes_upload(arguments: &[impl AsRef<str>]) -> bool {
    let words = arguments.iter().map(AsRef::as_ref);
    let first = words.clone().next().unwrap_or_default();
    let mut options = words.take_while(|word| *word != "--");
    let has_recipe = options.any(|word| word.split('=').next() == Some("--recipe"));
    first == "-" || first.starts_with('-') && !has_recipe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_or_a_recipe_replaces_the_upload() {
        let check = |line: &str| install_takes_upload(&Vec::from_iter(line.split_whitespace()));
        for line in ["-", "--name a", "- --recipe git", "--name a -- --recipe"] {
            assert!(check(line), "{line}");
        }
        for line in ["", "nginx --name a", "--recipe git", "--yes --recipe=git"] {
            assert!(!check(line), "{line}");
        }
    }
}
