//! Builds values from the events of the YAML parser. Serde would lose the spelling of numbers.

use super::{Node, Value, plain};
use crate::FILE_BYTES_MAX;
use crate::error::{Outcome, Reason, invalid, unsupported};
use crate::tags::{Replaced, Tag};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_saphyr::granit_parser::{ErrorKind, Event, Parser, ScanError};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// These limits count an alias each time that it is expanded.
const NODES_MAX: usize = 50_000;
const SCALAR_BYTES_MAX: usize = 4 * FILE_BYTES_MAX;
const DEPTH_MAX: usize = 24;
/// More events than this exceed `NODES_MAX`.
const EVENTS_MAX: usize = 2 * NODES_MAX + DEPTH_MAX;
/// The maximum number of comments without a space before them. Each costs a pass over the file.
const ATTACHED_COMMENTS_MAX: usize = 32;
/// Bounds the memory of [`key_lines`].
const KEY_CHARACTERS_MAX: usize = 64;

/// The documents of a file.
pub(crate) fn parse(text: &str) -> Outcome<Vec<Node>> {
    if text.len() > FILE_BYTES_MAX {
        let message = format!("a file of more than {FILE_BYTES_MAX} bytes");
        return Err(unsupported(message));
    }
    let mut text = text.trim_start_matches('\u{feff}').to_owned();
    let length_max = text.len() + ATTACHED_COMMENTS_MAX;
    loop {
        let error = match events(&text) {
            Ok(events) => return documents(&events),
            Err(error) => error,
        };
        // YAML requires a space in `"a"# comment`, but Docker Compose does not.
        let is_comment = matches!(error.kind(), ErrorKind::CommentNotSeparated);
        match text.char_indices().nth(error.marker().index()) {
            Some((offset, '#')) if is_comment && text.len() < length_max => {
                text.insert(offset, ' ')
            }
            _ => return Err(invalid_at(error.marker().line(), &error.info())),
        }
    }
}

/// Whether U+FFFD, which stands for invalid bytes, may occur outside comments.
pub(crate) fn has_damaged_scalar(text: &str) -> bool {
    let is_damaged = |text: &str| text.contains(char::REPLACEMENT_CHARACTER);
    let is_intact =
        |(event, _): &_| !matches!(event, Event::Scalar { value, .. } if is_damaged(value));
    is_damaged(text) && !events(text).is_ok_and(|events| events.iter().all(is_intact))
}

/// The line of each key down to those of services, by its path.
pub(crate) fn key_lines(text: &str) -> BTreeMap<Vec<String>, usize> {
    // For each open list or mapping: the number of its nodes so far, and its last key.
    let (mut open, mut lines) = (Vec::<(usize, String)>::new(), BTreeMap::new());
    for (event, line) in events(text.trim_start_matches('\u{feff}')).unwrap_or_default() {
        if is_end(&event) {
            open.pop();
            continue;
        }
        let is_shallow = open.len() <= 3;
        if let Some((count, key)) = open.last_mut().filter(|_| is_shallow) {
            *count += 1;
            if let Some((name, _)) = event.scalar().filter(|_| *count % 2 == 1) {
                *key = name.chars().take(KEY_CHARACTERS_MAX).collect();
                lines.insert(open.iter().map(|(_, key)| key.clone()).collect(), line);
            }
        }
        if event.scalar().is_none() && event.alias_id().is_none() {
            open.push(Default::default());
        }
    }
    lines
}

/// The events that start or end a node, with their line numbers.
fn events(text: &str) -> Result<Vec<(Event<'_>, usize)>, ScanError> {
    let all = Parser::new_from_str(text);
    all.filter(|item| {
        item.iter()
            .all(|(event, _)| event.is_node() || is_end(event))
    })
    .map(|item| item.map(|(event, span)| (event, span.start.line())))
    .take(EVENTS_MAX)
    .collect()
}

fn is_end(event: &Event<'_>) -> bool {
    matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. })
}

fn documents(events: &[(Event<'_>, usize)]) -> Outcome<Vec<Node>> {
    let mut builder = Builder {
        events,
        ..Builder::default()
    };
    let mut documents = Vec::new();
    while builder.position < events.len() {
        documents.push(builder.untagged(0)?);
    }
    Ok(documents)
}

#[derive(Default)]
struct Builder<'a> {
    events: &'a [(Event<'a>, usize)],
    position: usize,
    /// The position of each anchor. An alias reads the events again, so the limits apply to it.
    anchors: BTreeMap<usize, usize>,
    line: usize,
    nodes: usize,
    scalar_bytes: usize,
}

impl<'a> Builder<'a> {
    /// Takes the first event of a node.
    fn start(&mut self, depth: usize) -> Outcome<&'a Event<'a>> {
        let too_large = |line| invalid_at(line, &"the file is too large or too deeply nested");
        let (event, line) = self
            .events
            .get(self.position)
            .ok_or_else(|| too_large(self.line))?;
        self.anchors
            .extend(event.anchor_id().map(|id| (id, self.position)));
        self.line = *line;
        self.position += 1;
        self.nodes += 1;
        self.scalar_bytes += event.scalar().map_or(0, |(text, _)| text.len());
        if self.nodes > NODES_MAX || self.scalar_bytes > SCALAR_BYTES_MAX || depth > DEPTH_MAX {
            return Err(too_large(*line));
        }
        Ok(event)
    }

    /// Takes the end of a list or mapping, if that is the next event.
    fn take_end(&mut self) -> bool {
        let has_ended = self
            .events
            .get(self.position)
            .is_some_and(|(event, _)| is_end(event));
        self.position += usize::from(has_ended);
        has_ended
    }

    fn node(&mut self, depth: usize, is_key: bool) -> Outcome<(Node, Option<Tag>)> {
        let event = self.start(depth)?;
        if let Some(id) = event.alias_id() {
            let anchor = self.anchors.get(&id).copied();
            let anchor = anchor.ok_or_else(|| invalid_at(self.line, &"unknown anchor"))?;
            let next = std::mem::replace(&mut self.position, anchor);
            let node = self.node(depth, is_key);
            self.position = next;
            return node;
        }
        let tag = Tag::parse(event.tag().map(ToString::to_string));
        let tag = tag.map_err(|error| invalid_at(self.line, &error))?;
        let node = match (event.scalar(), tag) {
            (Some((text, _)), Some(Tag::Binary)) => decode(text)
                .ok_or_else(|| invalid_at(self.line, &"expected a text in Base64"))?
                .into(),
            (Some((text, style)), _) if style.is_plain() && !is_key && tag != Some(Tag::String) => {
                plain::resolve(text).into()
            }
            (Some((text, _)), _) => Value::Text(text.to_owned()).into(),
            _ if matches!(event, Event::SequenceStart { .. }) => self.list(depth + 1)?,
            _ => self.mapping(depth + 1)?,
        };
        Ok((
            node,
            tag.filter(|tag| matches!(tag, Tag::Reset | Tag::Override)),
        ))
    }

    /// A list item or a document, where a tag would remove nothing from a base.
    fn untagged(&mut self, depth: usize) -> Outcome<Node> {
        match self.node(depth, false)? {
            (node, None) => Ok(node),
            _ => Err(self.misplaced_tag()),
        }
    }

    fn misplaced_tag(&self) -> Reason {
        let message = "`!reset` and `!override` must follow a key, as in `ports: !reset []`";
        invalid_at(self.line, &message)
    }

    /// The result has the tagged keys of its items, for the case that it is the value of `<<`.
    fn list(&mut self, depth: usize) -> Outcome<Node> {
        let (mut items, mut replaced) = (Vec::new(), Replaced::default());
        while !self.take_end() {
            let item = self.untagged(depth)?;
            items.push(item.value);
            replaced.inherit(item.replaced, &BTreeSet::new());
        }
        let value = Value::List(items);
        Ok(Node { value, replaced })
    }

    fn key(&mut self, depth: usize) -> Outcome<String> {
        let (node, tag) = self.node(depth, true)?;
        match (node.value, tag) {
            (_, Some(_)) => Err(self.misplaced_tag()),
            (Value::Text(key), None) => Ok(key),
            _ => Err(invalid_at(self.line, &"a key must be a string")),
        }
    }

    fn mapping(&mut self, depth: usize) -> Outcome<Node> {
        let (mut entries, mut replaced) = (Vec::new(), Replaced::default());
        let (mut keys, mut merged) = (BTreeSet::new(), Vec::new());
        while !self.take_end() {
            let key = self.key(depth)?;
            if key == "<<" {
                merged.push((self.line, self.untagged(depth)?));
                continue;
            }
            if !keys.insert(key.clone()) {
                return Err(invalid_at(self.line, &format!("duplicate key `{key}`")));
            }
            let (node, tag) = self.node(depth, false)?;
            let below = node.value.entries().map(|_| node.replaced);
            replaced.insert(&key, tag, below.unwrap_or_default());
            if tag != Some(Tag::Reset) {
                entries.push((key, node.value));
            }
        }
        for (line, node) in merged {
            replaced.inherit(node.replaced, &keys);
            for item in node.value.items() {
                let inherited = item.entries().map_err(|error| invalid_at(line, &error))?;
                let new = inherited.iter().filter(|(key, _)| keys.insert(key.clone()));
                entries.extend(new.cloned());
            }
        }
        let value = Value::Map(entries);
        Ok(Node { value, replaced })
    }
}

fn decode(base64: &str) -> Option<Value> {
    let bytes = BASE64_STANDARD.decode(String::from_iter(base64.split_whitespace()));
    String::from_utf8(bytes.ok()?).ok().map(Value::Text)
}

fn invalid_at(line: usize, problem: &dyn Display) -> Reason {
    invalid(format!("invalid YAML: {problem} at line {line}"))
}
