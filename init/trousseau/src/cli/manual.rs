//! `trousseau manual`: the manual page, in roff.

use super::{SharedOptions, definitions};
use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use command_syntax::{examples, listing, runnable_commands, synopsis};
use std::io;

pub(super) fn page() -> io::Result<String> {
    let root = listing(&definitions()).version(super::VERSION);
    let mut page = Vec::new();
    let man = Man::new(root.clone());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    let mut page = String::from_utf8_lossy(&page).into_owned();
    page += ".SH OPTIONS\n";
    page += &options(&Command::new("").args(SharedOptions::definitions()))?;
    page += ".SH COMMANDS\n";
    for (name, command) in runnable_commands("", &root) {
        let mut text = Roff::new();
        text.control("SS", [synopsis(&name, command).as_str()]);
        let about = command.get_long_about().or(command.get_about());
        text.text([roman(about.map(ToString::to_string).unwrap_or_default())]);
        for example in examples(command) {
            text.control("PP", []);
            text.text([roman("Example: "), bold(format!("trousseau {example}"))]);
        }
        page += &(text.to_roff() + &options(command)?);
    }
    Ok(page
        + ".SH EXIT STATUS\n0 for success, 1 if the command was refused or failed, 2 for a usage error.\n\
           .SH SEE ALSO\nThe paths that begin with docs/ are in the directory share/doc/trousseau.\n")
}

/// The arguments of a command, without the headings that would end the section `COMMANDS`.
fn options(command: &Command) -> io::Result<String> {
    let mut section = Vec::new();
    Man::new(command.clone().disable_help_flag(true)).render_options_section(&mut section)?;
    let section = String::from_utf8_lossy(&section);
    let lines = section.split_inclusive('\n');
    Ok(lines.filter(|line| !line.starts_with(".SH")).collect())
}
