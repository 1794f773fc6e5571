//! Reads the numbers, names and commands in the sentences of `status`.

use crate::node::Node;
use crate::world::world;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The names of nodes or zones.
pub(super) type Names = BTreeSet<String>;

/// One finding of `status --json`.
#[derive(Clone, Copy)]
pub(super) struct Finding<'a> {
    pub(super) kind: &'a str,
    pub(super) what: &'a str,
    pub(super) remedy: &'a str,
    /// The node that it is about.
    pub(super) node: Option<&'static Node>,
    /// The zone that it is about.
    pub(super) zone: Option<&'a str>,
    fix: &'a Value,
}

impl<'a> Finding<'a> {
    pub(super) fn of(fields: &'a Value) -> Self {
        let text = |name: &str| fields[name].as_str().expect("a field of a finding");
        let parameter = |name: &str| fields["parameters"][name].as_str();
        Self {
            kind: text("kind"),
            what: text("what"),
            remedy: text("do"),
            node: parameter("node").map(|name| node_named(name).expect("a node's name")),
            zone: parameter("zone"),
            fix: &fields["fix"],
        }
    }

    pub(super) fn is_about(&self, node: &Node) -> bool {
        self.node.is_some_and(|one| one.index == node.index)
    }

    /// The remedy without its commands.
    pub(super) fn prose(&self) -> String {
        Vec::from_iter(self.remedy.split('`').step_by(2)).join(" ")
    }

    /// The arguments of each command in the remedy, and of the web console's button.
    pub(super) fn commands(&self) -> Vec<Vec<&'a str>> {
        let quoted = self.remedy.split('`').skip(1).step_by(2);
        let quoted = quoted.map(|command| command.split(' ').skip(1).collect());
        let fix = self.fix["words"].as_array();
        let fix = fix.map(|words| words.iter().filter_map(Value::as_str).collect());
        quoted.chain(fix).collect()
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric())
}

pub(super) fn node_named(name: &str) -> Option<&'static Node> {
    world().nodes().into_iter().find(|node| node.name == name)
}

pub(super) fn names_of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Names {
    nodes.into_iter().map(|node| node.name.clone()).collect()
}

/// The nodes that `text` names.
pub(super) fn nodes_in(text: &str) -> Vec<&'static Node> {
    words(text).filter_map(node_named).collect()
}

/// The zones that `text` names.
pub(super) fn zones_in(text: &str) -> Names {
    let is_zone = |word: &&str| {
        let number = word.strip_prefix('z');
        number.is_some_and(|number| number.parse::<u8>().is_ok())
    };
    words(text).filter(is_zone).map(String::from).collect()
}

pub(super) fn numbers_in(text: &str) -> Vec<usize> {
    words(text).filter_map(|word| word.parse().ok()).collect()
}

/// The duration after `phrase`, which was rounded down.
pub(super) fn duration_after(text: &str, phrase: &str) -> Option<Range<Duration>> {
    let mut words = words(text.split_once(phrase)?.1);
    let count: u32 = words.next()?.parse().ok()?;
    let unit = Duration::from_secs(match words.next()? {
        "s" => 1,
        "min" => 60,
        "h" => 3_600,
        _ => return None,
    });
    Some(unit * count..unit * (count + 1))
}
