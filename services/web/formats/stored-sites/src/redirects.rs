//! The file `_redirects`: one rule per line, `FROM [NAME=:VALUE…] TO [STATUS[!]]`.
//!
//! Source: <https://docs.netlify.com/routing/redirects>

use crate::pattern::{Fragment, Pattern, SiteRequest, Template, each_line, split_url};
use crate::site::REDIRECTS_FILE;
use s3_wire::location::{self, Location};
use s3_wire::query::{Query, decode};

const RULES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Redirects {
    rules: Vec<Rule>,
    /// The indexes of the forced rules. A request for an existing file checks only these.
    forced: Vec<usize>,
}

#[derive(Debug)]
struct Rule {
    from: Pattern,
    /// Required query parameters. A value that begins with a colon is a placeholder.
    query: Vec<(String, String)>,
    to: Template,
    status: u16,
    /// Whether the rule applies even if a file has the requested path.
    is_forced: bool,
}

/// The result of a rule.
pub(crate) enum Action {
    Redirect {
        status: u16,
        location: String,
    },
    /// Serves the file at this decoded path.
    Rewrite {
        status: u16,
        path: String,
    },
}

impl Redirects {
    /// `exists` returns whether the site has a file for a path.
    pub(crate) fn parse(text: &str, exists: impl Fn(&str) -> bool) -> Result<Self, String> {
        let mut all = Self::default();
        each_line(REDIRECTS_FILE, text, |line| {
            if all.rules.len() >= RULES_MAX {
                return Err(format!("more than {RULES_MAX} rules"));
            }
            let rule = Rule::parse(line)?;
            if let ([Fragment::Text(_)], false) = (rule.to.0.as_slice(), rule.is_redirect())
                && !exists(&rule.rewritten_path(&[]))
            {
                return Err(format!("the site has no file {}", rule.rewritten_path(&[])));
            }
            all.forced.extend(rule.is_forced.then_some(all.rules.len()));
            all.rules.push(rule);
            Ok(())
        })?;
        Ok(all)
    }

    /// The action of the first rule that matches, with or without a trailing slash.
    pub(crate) fn apply(&self, visit: SiteRequest<'_>, has_file: bool) -> Option<Action> {
        if has_file && self.forced.is_empty() {
            return None;
        }
        let other_path = match visit.path.strip_suffix('/') {
            Some(path) => path.to_owned(),
            None => format!("{}/", visit.path),
        };
        let query = Query::parse(visit.query.unwrap_or_default()).unwrap_or_default();
        let apply = |rule: &Rule| rule.apply(visit, &other_path, &query);
        match has_file {
            true => self
                .forced
                .iter()
                .find_map(|at| apply(self.rules.get(*at)?)),
            false => self.rules.iter().find_map(apply),
        }
    }
}

impl Rule {
    fn parse(line: &str) -> Result<Self, String> {
        let words = line.split_whitespace();
        let mut words = words.take_while(|word| !word.starts_with('#')).peekable();
        let from = Pattern::parse(words.next().unwrap_or_default())?;
        let is_target = |word: &str| word.starts_with('/') || split_url(word).is_some();
        let mut query = Vec::new();
        while let Some(word) = words.next_if(|word| !is_target(word)) {
            let pair = word.split_once('=');
            let (name, value) =
                pair.ok_or(format!("the target {word:?} must begin with / or https://"))?;
            query.push((name.to_owned(), value.to_owned()));
        }
        let target = words.next().ok_or("the rule has no target")?;
        let status = words.next_if(|word| !word.contains('=')).unwrap_or("301");
        let is_forced = status.ends_with('!');
        let status = match status.trim_end_matches('!').parse() {
            Ok(status @ (200 | 301..=303 | 307 | 308 | 400..=499)) => status,
            _ => {
                return Err(format!(
                    "the status {status:?} must be 200, 301, 302, 303, 307, 308 or 4xx"
                ));
            }
        };
        if let Some(word) = words.next() {
            return Err(format!(
                "unexpected {word:?}; conditions such as Country, Language, Role and Cookie are not supported"
            ));
        }
        let in_query = query
            .iter()
            .filter_map(|(_, value)| value.strip_prefix(':'));
        let names: Vec<_> = from.names().chain(in_query).collect();
        let to = Template::parse(target, &names)?;
        let rule = Self {
            from,
            query,
            to,
            status,
            is_forced,
        };
        rule.check_target(target)?;
        Ok(rule)
    }

    fn check_target(&self, target: &str) -> Result<(), String> {
        if let Some(name) = self.to.undefined_name() {
            return Err(format!(
                "the target uses :{name}, which the rule does not define"
            ));
        }
        if target.starts_with("//") {
            return Err(format!(
                "the target {target:?} must begin with https:// or a single /"
            ));
        }
        let Some((host, _)) = split_url(target) else {
            return Ok(());
        };
        // The first fragment must contain the whole host, or a visitor could choose it.
        let is_fixed = match self.to.0.as_slice() {
            [Fragment::Text(start), _, ..] => {
                split_url(start).is_some_and(|(_, rest)| !rest.is_empty())
            }
            _ => true,
        };
        if !self.is_redirect() {
            Err(format!(
                "status {} needs a path; proxying to another host is not supported",
                self.status
            ))
        } else if host.is_empty() || !is_fixed {
            Err("the target needs a host without placeholders".into())
        } else {
            Ok(())
        }
    }

    fn is_redirect(&self) -> bool {
        (300..400).contains(&self.status)
    }

    fn apply(&self, visit: SiteRequest<'_>, other_path: &str, query: &Query<'_>) -> Option<Action> {
        let other = SiteRequest {
            path: other_path,
            ..visit
        };
        let mut captures = self
            .from
            .matches(visit)
            .or_else(|| self.from.matches(other))?;
        for (name, expected) in &self.query {
            let value = query.get(name)?;
            match expected.strip_prefix(':') {
                Some(placeholder) => captures.push((placeholder, value)),
                None => (value == expected).then_some(())?,
            }
        }
        let status = self.status;
        if !self.is_redirect() {
            let path = self.rewritten_path(&captures);
            return Some(Action::Rewrite { status, path });
        }
        let mut location = Location::default();
        for (text, is_from_request) in self.to.expand(&captures) {
            match is_from_request {
                true => location.push_data(text),
                false => location.push_url(text),
            }
        }
        let location = location.finish(visit.query.filter(|_| self.query.is_empty()));
        // `/a /a/ 301!` also matches `/a/`, and must not redirect it to itself.
        let own = location::of_path(visit.path, visit.query);
        let is_loop = location.split('#').next() == Some(&own);
        (!is_loop).then_some(Action::Redirect { status, location })
    }

    /// The decoded path of the target. Any query or URL fragment is dropped.
    fn rewritten_path(&self, captures: &[(&str, &str)]) -> String {
        let mut path = String::new();
        for (text, is_from_request) in self.to.expand(captures) {
            if is_from_request {
                path.push_str(text);
                continue;
            }
            let (part, rest) = text.split_at(text.find(['?', '#']).unwrap_or(text.len()));
            path.push_str(&decode(part, false).unwrap_or(part.into()));
            if !rest.is_empty() {
                break;
            }
        }
        path
    }
}
