//! The syntax of `.env` and of the files that `env_file` names.

/// A name, and its value as a template for interpolation. A bare name has no value.
pub(crate) type Assignment = (String, Option<String>);

/// Parses `text`, which must not contain CRLF. `is_raw` takes each value literally.
///
/// The error is the number of the malformed line, not its text, which may contain a secret.
pub(crate) fn parse(text: &str, is_raw: bool) -> Result<Vec<Assignment>, usize> {
    let mut assignments = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let line_number = || text.strip_suffix(rest).unwrap_or("").split('\n').count();
        let tail = if rest.starts_with('#') {
            split_line(rest).1
        } else {
            let (assignment, tail) = assignment(rest, is_raw).ok_or_else(line_number)?;
            assignments.push(assignment);
            tail
        };
        rest = tail.trim_start();
    }
    Ok(assignments)
}

fn assignment(text: &str, is_raw: bool) -> Option<(Assignment, &str)> {
    let exported = text.strip_prefix("export");
    let text = exported
        .filter(|rest| rest.starts_with([' ', '\t']))
        .map_or(text, skip_blanks);
    let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || "_.-[]".contains(c));
    let name = text.strip_suffix(rest).filter(|name| !name.is_empty())?;
    let Some(rest) = skip_blanks(rest).strip_prefix(['=', ':']) else {
        return Some(((name.into(), None), end_of_line(rest)?));
    };
    let (line, tail) = split_line(rest);
    let (value, tail) = if is_raw {
        (line.replace('$', "$$"), tail)
    } else if skip_blanks(rest).starts_with(['"', '\'']) {
        quoted(skip_blanks(rest))?
    } else {
        let value = skip_blanks(line).split(" #").next()?;
        (value.trim().to_owned(), tail)
    };
    Some(((name.into(), Some(value)), tail))
}

/// A quoted value, which can span lines.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut characters = text.chars();
    let quote = characters.next()?;
    let mut value = String::new();
    loop {
        match characters.next()? {
            c if c == quote => return Some((value, end_of_line(characters.as_str())?)),
            '$' if quote == '\'' => value.push_str("$$"),
            '\\' => match (quote, characters.next()?) {
                (_, c) if c == quote => value.push(c),
                ('"', 'a') => value.push('\x07'),
                ('"', 'b') => value.push('\x08'),
                ('"', 'f') => value.push('\x0c'),
                ('"', 'v') => value.push('\x0b'),
                ('"', '0') => value.push(octal(&mut characters).unwrap_or('\\')),
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', '\\') => value.push('\\'),
                ('"', '$') => value.push_str("$$"),
                (_, '$') => value.push_str("\\$$"),
                (_, c) => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
}

/// Takes the three digits of an octal escape.
fn octal(characters: &mut std::str::Chars<'_>) -> Option<char> {
    let (digits, rest) = characters.as_str().split_at_checked(3)?;
    let code = u8::from_str_radix(digits, 8)
        .ok()
        .filter(|_| !digits.starts_with('+'))?;
    *characters = rest.chars();
    Some(code.into())
}

/// Skips to the next line; `None` if anything but a comment remains on this one.
fn end_of_line(text: &str) -> Option<&str> {
    let (line, tail) = split_line(skip_blanks(text));
    (line.is_empty() || line.starts_with('#')).then_some(tail)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn skip_blanks(text: &str) -> &str {
    text.trim_start_matches([' ', '\t'])
}
