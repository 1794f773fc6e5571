//! The part of a finding that programs read. The web console shows a button for it.

use serde_json::{Map, Value, json};

/// The type of a finding, what it is about, and the command that fixes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Kind {
    /// Never changes, unlike the message.
    name: &'static str,
    parameters: Vec<(&'static str, String)>,
    /// The words of a command; empty if no single command helps.
    fix: Vec<String>,
    /// The node on which that command must run; `None`: this one.
    fix_node: Option<String>,
}

impl Kind {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            name,
            parameters: Vec::new(),
            fix: Vec::new(),
            fix_node: None,
        }
    }

    /// Adds a parameter.
    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        self.parameters.push((name, value.into()));
        self
    }

    /// Sets the command that fixes the problem.
    pub(crate) fn fixed_by(mut self, words: &[&str]) -> Self {
        self.fix = words.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Like [`Kind::fixed_by`], for a command that must run on `node`.
    pub(crate) fn fixed_on(mut self, node: &str, words: &[&str]) -> Self {
        self.fix_node = Some(node.into());
        self.with("node", node).fixed_by(words)
    }

    /// The fields of the finding in JSON.
    pub(crate) fn fields(&self) -> [(&'static str, Value); 3] {
        let parameters = self.parameters.iter();
        let parameters = parameters.map(|(name, value)| ((*name).to_owned(), json!(value)));
        let fix = (!self.fix.is_empty()).then(|| json!({"words": self.fix, "node": self.fix_node}));
        [
            ("kind", self.name.into()),
            ("parameters", Map::from_iter(parameters).into()),
            ("fix", fix.into()),
        ]
    }
}
