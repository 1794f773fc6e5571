//! The arguments of `trousseau backup` and `trousseau restore`, and their answers.

use crate::node::Node;
use crate::repository::Repository;
use crate::restore::Wanted;
use crate::storage::Storage;
use crate::{Failure, Result, backup, fails, restore, upkeep};
use protocol::Channel;
use serde_json::{Value, json};
use tokio::task::LocalSet;

/// The help text of both commands.
pub const HELP: &str = "  backup TARGET [--bucket B]... [--keep N]
                                      copy what is new since the last backup; keep only the N newest
  backup list TARGET                  list the backups
  backup check TARGET                 read everything, and report what is damaged or missing
  restore TARGET [--backup NAME] [--bucket B]... [--as NAME]
                                      bring back what the node lacks, from the newest backup or that of
                                      a time (2027-01-15); --as: a bucket under another name
  backup --server NAME [--keep N]     copy an installed server with its data into the store
  restore NAME --at TIME|now [--yes]  run it on this node as it was at that time (UTC); also takes rights as `install`
  TARGET is a directory or s3://BUCKET/PREFIX. --passphrase-file FILE encrypts the backup with the
  first line of FILE.
";

/// The parsed arguments.
#[derive(Debug, Default, PartialEq, Eq)]
struct Arguments {
    target: String,
    buckets: Vec<String>,
    keep: Option<usize>,
    backup: Option<String>,
    name: Option<String>,
    passphrase: Option<String>,
}

/// What a command has done: a text for people, facts for programs, and whether all is well.
struct Report(String, Value, bool);

/// Runs `backup …` or `restore …`. `connect` opens the socket of the service `backup`. Returns the
/// exit status and the text.
pub fn run(
    words: &[&str],
    json: bool,
    connect: impl FnOnce() -> std::result::Result<Channel, String>,
) -> (u8, String) {
    let connect = || connect().map_err(Failure);
    let done = match words {
        ["backup", "list", rest @ ..] => parse(rest, &[]).map(|arguments| list(&arguments)),
        ["backup", "check", rest @ ..] => parse(rest, &[]).map(|arguments| check(&arguments)),
        ["backup", rest @ ..] => {
            parse(rest, &["--bucket", "--keep"]).map(|arguments| make(&arguments, connect))
        }
        ["restore", rest @ ..] => parse(rest, &["--bucket", "--backup", "--as"])
            .map(|arguments| bring_back(arguments, connect)),
        _ => Err(usage("")),
    };
    match done {
        Err(mistake) => (2, format!("trousseau: {mistake}\n")),
        Ok(Err(error)) => (1, format!("trousseau: {error}\n")),
        Ok(Ok(Report(text, facts, is_well))) => {
            let text = if json { facts.to_string() } else { text };
            (u8::from(!is_well), format!("{text}\n"))
        }
    }
}

fn usage(mistake: &str) -> String {
    format!("{mistake}usage:\n{}", HELP.trim_end())
}

fn parse(words: &[&str], known: &[&str]) -> std::result::Result<Arguments, String> {
    let mut arguments = Arguments::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if !word.starts_with("--") {
            if !arguments.target.is_empty() {
                return Err(usage(&format!("{word:?} is one argument too many\n")));
            }
            arguments.target = (*word).into();
            continue;
        }
        if *word != "--passphrase-file" && !known.contains(word) {
            return Err(usage(&format!("{word} is not an option here\n")));
        }
        let value = words
            .next()
            .ok_or_else(|| format!("{word} needs a value"))?;
        match *word {
            "--bucket" => arguments.buckets.push((*value).into()),
            "--backup" => arguments.backup = Some((*value).into()),
            "--as" => arguments.name = Some((*value).into()),
            "--keep" => {
                let count = value.parse().ok().filter(|count| *count > 0);
                let wrong = || format!("--keep {value:?}: expected a number from 1");
                arguments.keep = Some(count.ok_or_else(wrong)?);
            }
            _ => {
                let text = std::fs::read_to_string(value);
                let text = text.map_err(|error| format!("{value}: {error}"))?;
                let first = text.trim_start_matches('\u{feff}').lines().next();
                let first = first.filter(|line| !line.is_empty());
                let first = first.ok_or_else(|| format!("{value}: its first line is empty"))?;
                arguments.passphrase = Some(first.into());
            }
        }
    }
    if arguments.target.is_empty() {
        return Err(usage("name the place of the backup\n"));
    }
    if arguments.name.is_some() && arguments.buckets.len() != 1 {
        return Err("--as needs exactly one --bucket".into());
    }
    Ok(arguments)
}

fn open(arguments: &Arguments, is_new: bool) -> Result<Repository> {
    let storage = Storage::parse(&arguments.target)?;
    let passphrase = arguments.passphrase.as_deref();
    Repository::open(storage, passphrase, is_new)
}

/// Runs a command that talks to the node.
fn with_node<T>(socket: Channel, command: impl AsyncFnOnce(&Node) -> Result<T>) -> Result<T> {
    let event_loop = runtime::event_loop().map_err(fails("event loop"))?;
    LocalSet::new().block_on(&event_loop, async {
        let node = Node::new(socket).await?;
        command(&node).await
    })
}

fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        mib @ 1..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

fn make(arguments: &Arguments, connect: impl FnOnce() -> Result<Channel>) -> Result<Report> {
    // The node comes first, so that a wrong --data creates nothing.
    let socket = connect()?;
    let mut repository = open(arguments, true)?;
    repository.lock()?;
    let done = with_node(socket, async |node| {
        backup::backup(node, &mut repository, &arguments.buckets).await
    });
    let done = done.and_then(|done| match arguments.keep {
        Some(keep) => Ok((done, upkeep::forget(&mut repository, keep)?)),
        None => Ok((done, (0, 0))),
    });
    let unlocked = repository.unlock();
    let (done, (forgotten, freed)) = done?;
    unlocked?;
    let mut text = format!(
        "backup {}: {} versions of objects, {}; {} were new",
        done.name,
        done.versions,
        size(done.bytes),
        size(done.written)
    );
    if forgotten > 0 {
        text.push_str(&format!(
            "; {forgotten} old backups removed, {} free again",
            size(freed)
        ));
    }
    let facts = json!({
        "backup": done.name, "versions": done.versions, "bytes": done.bytes, "written_bytes": done.written,
        "removed_backups": forgotten, "freed_bytes": freed,
    });
    Ok(Report(text, facts, true))
}

fn bring_back(arguments: Arguments, connect: impl FnOnce() -> Result<Channel>) -> Result<Report> {
    let repository = open(&arguments, false)?;
    let (name, backup) = upkeep::find(&repository, arguments.backup.as_deref())?;
    let wanted = Wanted {
        buckets: arguments.buckets,
        name: arguments.name,
    };
    let done = with_node(connect()?, async |node| {
        restore::restore(node, repository, backup, &wanted).await
    })?;
    let buckets = match done.buckets.as_slice() {
        [] => "no bucket".into(),
        names => names.join(", "),
    };
    let mut text = format!(
        "backup {name}: {} versions of objects are restored; {buckets}",
        done.versions
    );
    if done.kept > 0 {
        text.push_str(&format!(". {} were there already", done.kept));
    }
    let facts = json!({
        "backup": name, "buckets": done.buckets, "versions": done.versions, "kept": done.kept,
    });
    Ok(Report(text, facts, true))
}

fn list(arguments: &Arguments) -> Result<Report> {
    let repository = open(arguments, false)?;
    let (mut lines, mut facts) = (Vec::new(), Vec::new());
    for name in upkeep::names(&repository)? {
        let backup = upkeep::read(&repository, &name)?;
        let buckets: Vec<&str> = backup
            .buckets
            .iter()
            .map(|copy| copy.bucket.name.as_str())
            .collect();
        let versions: u64 = backup.buckets.iter().map(|copy| copy.versions).sum();
        let bytes: u64 = backup.buckets.iter().map(|copy| copy.bytes).sum();
        lines.push(format!(
            "{name}  {versions} versions, {}: {}",
            size(bytes),
            buckets.join(", ")
        ));
        facts.push(json!({
            "backup": name, "at_ms": backup.at_ms, "versions": versions, "bytes": bytes, "buckets": buckets,
        }));
    }
    if lines.is_empty() {
        lines.push("no complete backup yet".into());
    }
    Ok(Report(lines.join("\n"), Value::Array(facts), true))
}

fn check(arguments: &Arguments) -> Result<Report> {
    let mut repository = open(arguments, false)?;
    let checked = upkeep::check(&mut repository)?;
    let wrong: Vec<String> = checked.wrong.iter().map(ToString::to_string).collect();
    let text = match wrong.as_slice() {
        [] => format!(
            "{} backups are complete; {} pieces checked",
            checked.backups, checked.pieces
        ),
        wrong => format!(
            "{}\nThe next backup copies again what is missing, if you first delete the damaged files",
            wrong.join("\n")
        ),
    };
    let facts = json!({"backups": checked.backups, "pieces": checked.pieces, "wrong": wrong});
    Ok(Report(text, facts, wrong.is_empty()))
}
