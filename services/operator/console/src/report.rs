//! The result of a command, written as JSON for programs, or as columns and lines for people.

use command_syntax::Rejection;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::MetadataError;
pub use protocol::units::{format_limit as limit, format_part as part, format_size as size};
use serde_json::{Map, Value};

/// The result of a command.
pub type Answer = Result<Report, CommandError>;

/// The output of a command.
pub enum Report {
    /// The columns to show in text output, and all rows. JSON output has every field of a row.
    Table(&'static [&'static str], Vec<Value>),
    /// A table that grows with the store.
    LongTable(LongTable),
    /// Named output fields.
    Facts(Value),
    /// Lines of text.
    Lines(Vec<String>),
    /// A sequence of reports for text output, and one document for JSON output.
    Page(Vec<Report>, Value),
    /// The command has changed something: a message for people, structured data for programs.
    Done(String, Value),
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// A usage error: unknown or missing arguments.
    #[error("{0}")]
    Usage(String),
    /// Refused or failed: what happened, and what to do.
    #[error("{0}")]
    Failed(String),
    /// The same with a code, which the web console translates.
    #[error("{0}")]
    Coded(Message),
    /// A job has failed with this exit status.
    #[error("{1}")]
    Job(u8, Message),
    /// Metadata has refused the call.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The response of this service does not match the call.
    #[error("unexpected response from {0}; check that all processes run the same build")]
    Mismatch(&'static str),
}

/// The result of a command that has changed something: [`Report::Done`].
pub fn done(message: impl Into<String>, facts: Value) -> Answer {
    Ok(Report::Done(message.into(), facts))
}

/// The help or the usage error for arguments that name no command to run.
pub fn of_rejection(rejection: Rejection) -> Answer {
    match rejection {
        Rejection::Usage(error) => Err(CommandError::Usage(error)),
        Rejection::Help(text) => Ok(Report::Lines(text.lines().map(str::to_owned).collect())),
    }
}

/// Adds a field to a JSON object.
pub fn insert(facts: &mut Value, name: &str, value: impl Into<Value>) {
    if let Some(facts) = facts.as_object_mut() {
        facts.insert(name.into(), value.into());
    }
}

/// Adds the field `name` with the English text or null, and `NAME_coded` if there is a message.
pub fn insert_message(facts: &mut Value, name: &str, message: Option<&Message>) {
    insert(facts, name, message.map(Message::as_str));
    if let Some(message) = message {
        insert(
            facts,
            &format!("{name}_coded"),
            serde_json::json!(message.coded()),
        );
    }
}

impl CommandError {
    /// The text, with its code if it has one.
    pub fn message(&self) -> Message {
        match self {
            Self::Coded(message) => message.clone(),
            Self::Metadata(error) => error.message(),
            _ => self.to_string().into(),
        }
    }

    /// The exit status and the text of a command.
    pub(crate) fn render(answer: Answer, json: bool) -> (u8, String) {
        match answer {
            Ok(report) => (0, report.render(json)),
            Err(error @ Self::Usage(_)) => (2, printable(&format!("trousseau: {error}\n"))),
            Err(Self::Job(status, why)) => (status, printable(&format!("trousseau: {why}\n"))),
            Err(error) => (1, printable(&format!("trousseau: {error}\n"))),
        }
    }
}

impl Report {
    /// The report as a JSON document.
    pub fn into_json(self) -> Value {
        match self {
            Self::Table(_, rows) => rows.into(),
            Self::LongTable(table) => {
                serde_json::from_str(&table.into_json_text()).unwrap_or_default()
            }
            Self::Facts(facts) | Self::Done(_, facts) | Self::Page(_, facts) => facts,
            Self::Lines(lines) => lines.into(),
        }
    }

    /// Those fields of a table's row that have one of these names, and a value.
    pub fn some_facts(row: &Value, names: &[&str]) -> Self {
        let fields = names
            .iter()
            .filter_map(|name| Some((*name, row.get(name)?.clone())));
        Self::Facts(fields.filter(|(_, value)| !value.is_null()).collect())
    }

    /// The text of the report.
    pub fn render(self, json: bool) -> String {
        match (self, json) {
            (Self::LongTable(table), true) => table.into_json_text(),
            (Self::LongTable(table), false) => table.cells.render(),
            (report, true) => format!("{}\n", report.into_json()),
            (Self::Table(columns, rows), false) => {
                let mut cells = Cells::new(columns);
                rows.iter().for_each(|row| cells.push(row));
                cells.render()
            }
            (Self::Facts(facts), false) => facts.as_object().map(describe).unwrap_or_default(),
            (Self::Lines(lines), false) => lines
                .iter()
                .map(|line| format!("{}\n", one_line(line)))
                .collect(),
            (Self::Page(parts, _), false) => {
                parts.into_iter().map(|part| part.render(false)).collect()
            }
            (Self::Done(sentence, _), false) => printable(&format!("{sentence}\n")),
        }
    }
}

/// Replaces control characters except line feeds and tabs: text from a service or its client must
/// not send escape sequences to the operator's terminal.
pub fn printable(text: &str) -> String {
    text.replace(
        |c: char| c.is_control() && !matches!(c, '\n' | '\t'),
        "\u{fffd}",
    )
}

fn one_line(text: &str) -> String {
    printable(text).replace(['\n', '\t'], " ")
}

/// A table that keeps its rows as text, which needs a fifth of the memory of JSON values.
pub struct LongTable {
    cells: Cells,
    /// The JSON array, without its closing bracket.
    json: String,
}

impl LongTable {
    /// An empty table, with the columns to show in text output.
    pub fn new(columns: &'static [&'static str]) -> Self {
        Self {
            cells: Cells::new(columns),
            json: "[".into(),
        }
    }

    /// Adds a row.
    pub fn push(&mut self, row: &Value) {
        self.cells.push(row);
        if self.json != "[" {
            self.json.push(',');
        }
        self.json += &row.to_string();
    }

    fn into_json_text(self) -> String {
        self.json + "]\n"
    }
}

/// The cells of a table, headings included.
struct Cells {
    columns: &'static [&'static str],
    widths: Vec<usize>,
    /// A line for each row, with a tab after each cell. Cells have no control characters.
    text: String,
}

impl Cells {
    fn new(columns: &'static [&'static str]) -> Self {
        let mut cells = Self {
            columns,
            widths: vec![0; columns.len()],
            text: String::new(),
        };
        cells.push_line(|name| heading(name).to_uppercase());
        cells
    }

    fn push(&mut self, row: &Value) {
        self.push_line(|name| cell_of(name, row.get(name).unwrap_or(&Value::Null)));
    }

    fn push_line(&mut self, cell_in: impl Fn(&str) -> String) {
        for (name, width) in self.columns.iter().zip(&mut self.widths) {
            let cell = cell_in(name);
            *width = (*width).max(cell.chars().count());
            self.text.extend([cell.as_str(), "\t"]);
        }
        self.text.push('\n');
    }

    /// Left-aligned columns, two spaces apart, no tabs.
    fn render(&self) -> String {
        let (mut text, mut line) = (String::new(), String::new());
        for row in self.text.lines() {
            line.clear();
            for (cell, width) in row.split('\t').zip(&self.widths) {
                let padding = width.saturating_sub(cell.chars().count()) + 2;
                line.push_str(cell);
                line.extend(std::iter::repeat_n(' ', padding));
            }
            text.extend([line.trim_end(), "\n"]);
        }
        text
    }
}

/// One field per line; lists of objects are left out, because they are long and have their own
/// commands.
fn describe(facts: &Map<String, Value>) -> String {
    let facts = facts.iter().filter(|(name, _)| !name.ends_with("_coded"));
    let width = facts.clone().map(|(name, _)| heading(name).len()).max();
    let width = width.unwrap_or(0);
    let mut text = String::new();
    for (name, value) in facts {
        match value {
            Value::Array(items) if items.iter().any(|item| item.is_object()) => {}
            Value::Array(items) if !items.is_empty() => {
                text.push_str(&format!("{}:\n", heading(name)));
                text.extend(items.iter().map(|item| format!("  {}\n", cell(item))));
            }
            Value::Array(_) => {}
            value => text += &format!("{:width$}  {}\n", heading(name), cell_of(name, value)),
        }
    }
    text
}

/// The unit suffixes of field names, each with its human-readable formatter.
const UNITS: [(&str, fn(u64) -> String); 3] = [
    ("bytes", format_bytes),
    ("kb", |kib| format_bytes(kib.saturating_mul(1_024))),
    ("ms", format_time),
];

/// How the names of the sizes end that follow from what an operator has typed.
const LIMITS: [&str; 4] = ["capacity_bytes", "max_bytes", "quota_bytes", "usable_bytes"];

/// A field name without its unit suffix, and the formatter for that unit.
fn unit_of(name: &str) -> Option<(&str, fn(u64) -> String)> {
    let (bare, unit) = name.rsplit_once('_').unwrap_or(("", name));
    let (_, format) = UNITS.iter().find(|(known, _)| *known == unit)?;
    Some((bare, *format))
}

/// The human-readable name of a field.
fn heading(name: &str) -> String {
    match unit_of(name) {
        Some(("", _)) => "size".into(),
        Some(("max", _)) => "max size".into(),
        Some((bare, _)) => bare.replace('_', " "),
        None => name.replace('_', " "),
    }
}

/// Formats the value of the field `name`.
fn cell_of(name: &str, value: &Value) -> String {
    match unit_of(name).zip(value.as_u64()) {
        Some((_, bytes)) if LIMITS.iter().any(|end| name.ends_with(end)) => format_limit(bytes),
        Some(((_, format), number)) => format(number),
        None => cell(value),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) if text.is_empty() => "-".into(),
        Value::String(text) => one_line(text),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.into(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(" "),
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| format!("{} {}", heading(name), cell_of(name, value)))
            .collect::<Vec<_>>()
            .join(", "),
        number => number.to_string(),
    }
}

/// [`limit`] as plain text.
pub fn format_limit(bytes: u64) -> String {
    limit(bytes).into()
}

/// [`size`] as plain text.
pub fn format_bytes(bytes: u64) -> String {
    size(bytes).into()
}

/// A duration, or a Unix timestamp relative to now.
fn format_time(ms: u64) -> String {
    const LONGEST_MS: u64 = 1_000_000_000_000; // 31 years
    let now = runtime::unix_ms();
    match ms {
        0..LONGEST_MS => format_duration(ms),
        ms if ms <= now => format_past(ms),
        ms => format!("in {}", duration_up(ms - now)),
    }
}

/// A Unix timestamp in the format of log timestamps: ISO 8601, in UTC.
pub fn format_date(at_ms: u64) -> String {
    let form = time::macros::format_description!(
        "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
    );
    let date = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    date.ok()
        .and_then(|date| date.format(form).ok())
        .unwrap_or_default()
}

/// The time elapsed since a Unix timestamp.
pub fn format_past(at_ms: u64) -> String {
    let ago = runtime::unix_ms().saturating_sub(at_ms);
    format!("{} ago", format_duration(ago))
}

/// A human-readable duration, in whole units, rounded down.
pub fn format_duration(ms: u64) -> String {
    duration(ms).into()
}

/// [`format_duration`] as a parameter of a message.
pub fn duration(ms: u64) -> Message {
    match ms / 1_000 {
        s if s < 120 => message!("seconds", "{count} s", count = s),
        s if s < 2 * 3_600 => message!("minutes", "{count} min", count = s / 60),
        s if s < 48 * 3_600 => message!("hours", "{count} h", count = s / 3_600),
        s => message!("days", "{count} d", count = s / 86_400),
    }
}

/// Like [`format_duration`], but rounded up to the next whole unit.
pub fn duration_up(ms: u64) -> Message {
    let unit_ms = match ms / 1_000 {
        0..119 => 1_000,
        119..7_140 => 60_000,
        7_140..169_200 => 3_600_000,
        _ => 86_400_000,
    };
    duration(ms.saturating_add(unit_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn table_is_aligned_without_tabs() {
        let rows = vec![
            json!({"name": "bus", "pid": 7}),
            json!({"name": "s3-frontend", "pid": null}),
        ];
        let text = Report::Table(&["name", "pid"], rows).render(false);
        assert_eq!(text, "NAME         PID\nbus          7\ns3-frontend  -\n");
    }

    #[test]
    fn long_table_has_the_output_of_a_table() {
        let all = [json!({"name": "a\tb\n", "bytes": 7}), json!({"name": "é"})];
        let columns = &["name", "bytes"];
        for rows in [&all[..0], &all[..1], &all[..]] {
            let long = || {
                let mut table = LongTable::new(columns);
                rows.iter().for_each(|row| table.push(row));
                Report::LongTable(table)
            };
            for json in [false, true] {
                let expected = Report::Table(columns, rows.to_vec()).render(json);
                assert_eq!(long().render(json), expected);
            }
            assert_eq!(long().into_json(), json!(rows));
        }
    }

    #[test]
    fn field_name_suffix_selects_the_unit() {
        let row = json!({
            "bytes": 2_048, "max_bytes": null, "memory_kb": 3_072, "cpu_ms": 5_000, "rooms": 7,
            "created_ms": runtime::unix_ms() - 180_000,
        });
        let columns = &[
            "bytes",
            "max_bytes",
            "memory_kb",
            "cpu_ms",
            "rooms",
            "created_ms",
        ];
        let text = Report::Table(columns, vec![row.clone()]).render(false);
        let expected = "\
SIZE   MAX SIZE  MEMORY  CPU  ROOMS  CREATED
2 KiB  -         3 MiB   5 s  7      3 min ago
";
        assert_eq!(text, expected);
        let facts = Report::Facts(row).render(false);
        assert!(facts.contains("\ncreated   3 min ago\n"), "{facts}");
    }

    #[test]
    fn only_typed_sizes_have_decimal_units() {
        assert_eq!(cell_of("memory_kb", &json!(7_375)), "7.2 MiB");
        assert_eq!(cell_of("used_bytes", &json!(50_000_000)), "47.6 MiB");
        assert_eq!(cell_of("quota_bytes", &json!(50_000_000)), "50 MB");
        for kib in 1_024..20_000 {
            assert!(cell_of("memory_kb", &json!(kib)).ends_with(" MiB"), "{kib}");
        }
    }

    #[test]
    fn future_time_is_rounded_up() {
        let almost_30_days = 30 * 86_400_000 - 2_000;
        assert_eq!(format_time(runtime::unix_ms() + almost_30_days), "in 30 d");
    }

    #[test]
    fn durations_are_rounded_down() {
        for (ms, expected) in [
            (0, "0 s"),
            (119_999, "119 s"),
            (120_000, "2 min"),
            (7_200_000, "2 h"),
            (172_800_000, "2 d"),
        ] {
            assert_eq!(format_duration(ms), expected);
        }
    }
}
