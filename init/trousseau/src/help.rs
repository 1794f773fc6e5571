//! The help text, and the messages for usage errors.

use crate::output::print;
use crate::own_services;
use protocol::verbs::{self, Role};
use std::process::ExitCode;

/// The first part of the help. The node's commands and [`OPTIONS`] follow.
const USAGE: &str = "\
usage: trousseau [up] [--config FILE] [--data DIR] [--s3 ADDRESS:PORT] [--ssh ADDRESS:PORT] [--web ADDRESS:PORT]
                      [--s3-domain NAME]... [--web-domain NAME]... [--trusted-proxy ADDRESS]... [--object-ownership O]
                      [--https ADDRESS:PORT [--http ADDRESS:PORT] [--domain NAME]... [--certificate FILE]... [--acme URL]
                       [--open-ports] [--public-address IP]...]
                      [--webhook NAME=URL]... [--alert NAME]... [--nameserver ADDRESS]... [--authorities FILE]
                      [--console ADDRESS:PORT] [--json] [--service MANIFEST]...
                      [--nodes N [--zones Z]]
                      [--name NAME] [--zone ZONE] [--capacity SIZE] [--mesh ADDRESS:PORT] [--gossip ADDRESS:PORT]
                      [--join TOKEN | --copies N] [--accept-loss]
       trousseau [--data DIR] VERB... [--json]
       trousseau image --node FILE -o IMAGE [--size SIZE] [--efi FILE] [--kernel DIR] [--service MANIFEST]... [--json]
       trousseau image --check --node FILE [--service MANIFEST]... [--json]

  up                                  run one node in the foreground (the default without a verb)
  image                               make a disk image that boots as the node of FILE (node.toml)
";

/// The last part of the help.
const OPTIONS: &str = "
  --config FILE          settings of the node, in the format of node.toml; the other options override them
  --data DIR             the data directory of the node (default ./trousseau-data)
  --s3 ADDRESS:PORT      address of S3 (default 127.0.0.1:3900)
  --ssh ADDRESS:PORT     address of ssh access to the verbs (default: none); authorized keys: DIR/ssh/authorized_keys
  --web ADDRESS:PORT     address of buckets as web sites (default: none; 127.0.0.1:3902 is usual)
  --console ADDRESS:PORT address of the console in the browser and of /metrics, or none (default: 127.0.0.1:3909 if S3 has port 3900)
  --s3-domain NAME       find buckets in the host names of S3: bucket.NAME (always: *.localhost); also the name of a node that
                         begins with the name of a bucket
  --object-ownership O   new buckets have access control lists: ObjectWriter or BucketOwnerPreferred (default: BucketOwnerEnforced)
  --trusted-proxy ADDR   believe this proxy, or a network as 10.0.0.0/8, who its clients are and whether they use TLS
                         (X-Forwarded-For, X-Forwarded-Proto)
  --web-domain NAME      serve the site of a bucket at bucket.NAME (always: *.localhost, and hosts that are a bucket's name or alias)
  --https ADDRESS:PORT   address of S3 and web sites with TLS (default: none; [::]:443 is usual)
  --http ADDRESS:PORT    address that leads browsers to https (default: none; [::]:80 is usual)
  --open-ports           have the router of the home lead its ports 443 and 80 to these two (PCP, NAT-PMP or UPnP)
  --public-address IP    an address in the internet whose ports 443 and 80 lead here (default: those of router and host)
  --domain NAME          your domain: S3 at s3.NAME, web sites at BUCKET.NAME, with certificates of Let's Encrypt, whose terms
                         you accept by this option
  --certificate FILE     a certificate or key of your own (PEM), read again when the file changes
  --acme URL             order certificates from another authority; none: from nobody
  --webhook NAME=URL     a receiver of bucket events: https://[USER:PASSWORD@]HOST[:PORT]/PATH, with a name of your choice;
                         for alerts by mail: smtps://USER:PASSWORD@RELAY/ADDRESS;
                         NAME=@FILE reads the URL from a file, which keeps its password out of the process list
  --alert NAME           tell this webhook what becomes unsafe in `status`, and what is safe again
  --nameserver ADDRESS   ask this name server for the hosts in these URLs (default: those of /etc/resolv.conf)
  --authorities FILE     also accept certificates of the authorities in FILE (PEM) from these hosts
  --nodes N              run a cluster of N nodes on this host; node i serves S3 on the given port + i - 1 (1 to 9)
  --zones Z              distribute these nodes over Z zones (default: one zone each)
  --name NAME            name of the node, at its first start (default: generated)
  --zone ZONE            zone of the node; the nodes of one zone can fail together (default: home, or as before)
  --capacity SIZE        the most disk space for blocks, for example 500GB; 0: a gateway, which stores nothing (default: the last value, or the whole disk)
  --mesh ADDRESS:PORT    address of this node for other nodes (default: none, a single node)
  --gossip ADDRESS:PORT  address of its gossip for other nodes (default: as --mesh)
  --join TOKEN           join the cluster that created TOKEN (`trousseau invite`), at the first start; @FILE reads the token from a file
  --copies N             copies of each block and each shard in a new cluster: 1, 2, 3 or 5; its first layout applies the number
                         (later: `trousseau layout copies N`)
  --accept-loss          start without data that a damaged disk has lost, if this start detects such a loss; the log names the data
  --service MANIFEST     also run the service of this manifest (docs/reference/manifest.md); before `caps --can`: include it in the answer
  --node FILE            the configuration of a machine (docs/reference/node-toml.md)
  -o IMAGE               the disk image, for a USB stick, a disk or a virtual machine
  --size SIZE            size of the image, for example 512M, 2GiB or 8GB (default 512M; the first boot extends it to the whole disk)
  --efi FILE             also write the EFI file of the image, or write only this file
  --kernel DIR           use the kernel in this directory (default: init/kernel/build builds one, or finds it in the cache)
  --json                 print one JSON document on the standard output
exit status: 0 success, 1 refused or failed, 2 usage error
";

/// The local commands, which are not sent to a running node.
const WITHOUT_A_NODE: [&str; 4] = ["up", "image", "help", "version"];
/// The commands that this process runs itself, with the help of a running node, and their help.
const OWN: [(&[&str], &str); 4] = [
    (&["function"], crate::function::HELP),
    (&["new", "run", "stop"], own_services::HELP),
    (&["install", "withdraw", "uninstall"], servers::HELP),
    (&["backup", "restore"], backups::HELP),
];

fn help() -> String {
    let own = OWN.map(|(_, help)| help).concat();
    [USAGE, &own, &verbs::help(Role::Admin), OPTIONS].concat()
}

/// The help text about a command, for `help COMMAND` and `COMMAND --help`.
pub(crate) fn help_about(words: &[&str]) -> ExitCode {
    let words: Vec<&str> = words
        .iter()
        .copied()
        .filter(|word| !matches!(*word, "help" | "--help" | "-h"))
        .collect();
    let Some(first) = words.first() else {
        return print(&help());
    };
    if WITHOUT_A_NODE.contains(first) {
        return print(&help());
    }
    if let Some((_, help)) = OWN.iter().find(|(words, _)| words.contains(first)) {
        let usage = "usage: trousseau [--data DIR] COMMAND... [--json]\n\n";
        return print(&[usage, help, &verbs::help_of(Role::Admin, &[first])].concat());
    }
    // As many of the words as a command has; the others are its arguments.
    let found = (1..=words.len())
        .rev()
        .map(|count| verbs::help_of(Role::Admin, words.get(..count).unwrap_or_default()))
        .find(|text| !text.is_empty());
    match found {
        Some(text) => print(&format!(
            "usage: trousseau [--data DIR] VERB... [--json]\n\n{text}"
        )),
        None => usage(&not_a_verb(first)),
    }
}

pub(crate) fn not_a_verb(word: &str) -> String {
    let words = verbs::VERBS.iter().filter_map(|form| form.words.first());
    let known = words.copied().chain(words_without_a_node());
    format!("`{word}` is not a verb{}", suggestion(word, known))
}

pub(crate) fn not_an_option(word: &str) -> String {
    let known = options_of_up();
    format!("{word} is not an option of `up`{}", suggestion(word, known))
}

/// The options in the help text.
pub(crate) fn options_of_up() -> impl Iterator<Item = &'static str> {
    let words = OPTIONS
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    words.filter(|word| word.starts_with("--"))
}

/// The commands that are not in the table in `protocol::verbs`.
pub(crate) fn words_without_a_node() -> impl Iterator<Item = &'static str> {
    let own = OWN.into_iter().flat_map(|(words, _)| words);
    WITHOUT_A_NODE.into_iter().chain(own.copied())
}

/// The known word that is most similar to `word`, as a question; empty if none is similar.
fn suggestion<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let distance = |known: &str| strsim::osa_distance(word, known);
    match known.min_by_key(|known| distance(known)) {
        Some(nearest) if distance(nearest) <= MISTYPED_MAX => {
            format!("; did you mean `{nearest}`?")
        }
        _ => String::new(),
    }
}

/// The maximum number of mistyped letters in a word that is still recognised.
const MISTYPED_MAX: usize = 2;

pub(crate) fn usage(mistake: &str) -> ExitCode {
    eprintln!("trousseau: {mistake}\n`trousseau help` lists all commands and options");
    ExitCode::from(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_words_get_a_suggestion() {
        assert_eq!(
            not_a_verb("stauts"),
            "`stauts` is not a verb; did you mean `status`?"
        );
        assert_eq!(not_a_verb("frobnicate"), "`frobnicate` is not a verb");
        let expected = "--capcity is not an option of `up`; did you mean `--capacity`?";
        assert_eq!(not_an_option("--capcity"), expected);
    }
}
