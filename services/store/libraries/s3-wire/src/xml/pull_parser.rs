//! A bounded pull parser for XML documents with a known structure: no document types, and no
//! entities except the five predefined ones.

use super::{Element, is_forbidden};
use crate::error::{ErrorCode, S3Error};
use quick_xml::Reader;
use quick_xml::events::Event;

/// The deepest nesting; real requests have four levels.
const DEPTH_MAX: usize = 8;
/// The maximum size in bytes of one element's text: four times the longest key.
const TEXT_BYTES_MAX: usize = 4096;
/// The maximum size in bytes of the attributes of one element; only `xmlns` occurs.
const ATTRIBUTES_BYTES_MAX: usize = 1024;

/// The next token of a document.
enum Token {
    Open(String),
    Text(String),
    Close,
    End,
}

/// Parses a document from start to end.
pub(crate) struct PullParser<'a> {
    reader: Reader<&'a [u8]>,
    depth: usize,
}

/// Builds a `MalformedXML` error.
pub(crate) fn malformed() -> S3Error {
    ErrorCode::MalformedXML.into()
}

/// `MalformedXML` for more than `max` elements called `name`. Unlike AWS, it gives the reason.
pub(crate) fn too_many(name: &str, max: usize) -> S3Error {
    let code = ErrorCode::MalformedXML;
    let message = format!(
        "{}: at most {max} {name} elements are allowed",
        code.default_message()
    );
    S3Error::with(code, message)
}

/// Refuses documents of more than `bytes_max` bytes.
pub(super) fn check_size(body: &[u8], bytes_max: usize) -> Result<(), S3Error> {
    if body.len() <= bytes_max {
        return Ok(());
    }
    Err(S3Error::new(ErrorCode::MaxMessageLengthExceeded)
        .and("MaxMessageLengthBytes", bytes_max.to_string()))
}

/// Stores the value of an element that may occur only once.
pub(crate) fn once<T>(slot: &mut Option<T>, value: T) -> Result<(), S3Error> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(malformed()),
    }
}

pub(crate) fn boolean(text: &str) -> Result<bool, S3Error> {
    match text.trim() {
        text if text.eq_ignore_ascii_case("true") || text == "1" => Ok(true),
        text if text.eq_ignore_ascii_case("false") || text == "0" => Ok(false),
        _ => Err(malformed()),
    }
}

pub(super) fn number(text: &str) -> Result<u64, S3Error> {
    let text = text.trim();
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits).ok_or_else(malformed)
}

impl<'a> PullParser<'a> {
    /// Starts parsing and reads the root element, which must be `root`.
    pub(crate) fn begin(body: &'a [u8], root: &str) -> Result<PullParser<'a>, S3Error> {
        let text = std::str::from_utf8(body).map_err(|_| malformed())?;
        let text = text.trim_prefix('\u{FEFF}'); // the byte order mark has no meaning in UTF-8
        // XML cannot represent NUL, not even as a reference (XML 1.0, 2.2), so no response could
        // echo it.
        if text.contains('\0') {
            return Err(malformed());
        }
        let mut reader = Reader::from_str(text);
        let config = reader.config_mut();
        config.enable_all_checks(true);
        config.expand_empty_elements = true;
        let mut parser = PullParser { reader, depth: 0 };
        match parser.next_non_blank()? {
            Token::Open(name) if name == root => Ok(parser),
            _ => Err(malformed()),
        }
    }

    /// Calls `each` with the name of every child of the current element; `each` must consume the
    /// child with [`PullParser::text`] or `children`. Returns after the element's end.
    pub(crate) fn children(
        &mut self,
        mut each: impl FnMut(&mut PullParser<'a>, &str) -> Result<(), S3Error>,
    ) -> Result<(), S3Error> {
        loop {
            match self.next_non_blank()? {
                Token::Open(name) => each(self, &name)?,
                Token::Close => return Ok(()),
                Token::Text(_) | Token::End => return Err(malformed()),
            }
        }
    }

    /// The text of the current element, which must have no children. Returns after the element's
    /// end. Characters that XML forbids are refused, because writing the text would change them.
    pub(crate) fn text(&mut self) -> Result<String, S3Error> {
        let text = self.lenient_text()?;
        match text.contains(is_forbidden) {
            true => Err(malformed()),
            false => Ok(text),
        }
    }

    /// As [`Self::text`], for the key of an existing object, which can have any character.
    pub(super) fn lenient_text(&mut self) -> Result<String, S3Error> {
        let mut all = String::new();
        loop {
            match self.token()? {
                Token::Text(text) if all.is_empty() => all = text,
                Token::Text(text) => all.push_str(&text),
                Token::Close => return Ok(all),
                Token::Open(_) | Token::End => return Err(malformed()),
            }
            if all.len() > TEXT_BYTES_MAX {
                return Err(malformed());
            }
        }
    }

    /// The current element, which is called `name`, with all its content.
    pub(super) fn tree(&mut self, name: &str) -> Result<Element, S3Error> {
        let (mut text, mut children) = (String::new(), Vec::new());
        loop {
            match self.token()? {
                Token::Text(part) => text.push_str(&part),
                Token::Open(child) => children.push(self.tree(&child)?),
                Token::Close if children.is_empty() => return Ok(Element::leaf(name, &text)),
                Token::Close if text.trim_ascii().is_empty() => {
                    return Ok(Element::parent(name, children));
                }
                Token::Close | Token::End => return Err(malformed()),
            }
        }
    }

    /// Reads a boolean element of MinIO, which is supported only if it is false.
    pub(crate) fn unsupported_flag(&mut self, name: &str) -> Result<(), S3Error> {
        match boolean(&self.text()?)? {
            true => Err(S3Error::not_implemented("Element", name)),
            false => Ok(()),
        }
    }

    /// Checks that nothing follows the root element.
    pub(crate) fn finish(mut self) -> Result<(), S3Error> {
        match self.next_non_blank()? {
            Token::End if self.depth == 0 => Ok(()),
            _ => Err(malformed()),
        }
    }

    /// The next token, skipping white space.
    fn next_non_blank(&mut self) -> Result<Token, S3Error> {
        loop {
            match self.token()? {
                Token::Text(text) if text.trim_ascii().is_empty() => {}
                token => return Ok(token),
            }
        }
    }

    fn token(&mut self) -> Result<Token, S3Error> {
        loop {
            let event = self.reader.read_event().map_err(|_| malformed())?;
            return match event {
                Event::Start(start) => {
                    let raw = start.attributes_raw();
                    let bad = raw.len() > ATTRIBUTES_BYTES_MAX
                        || start.attributes().any(|attribute| attribute.is_err());
                    self.depth += 1;
                    if bad || self.depth > DEPTH_MAX {
                        return Err(malformed());
                    }
                    // The namespace prefix does not matter.
                    Ok(Token::Open(start.local_name().as_ref().to_owned()))
                }
                Event::End(_) => {
                    self.depth = self.depth.checked_sub(1).ok_or_else(malformed)?;
                    Ok(Token::Close)
                }
                Event::Text(text) => Ok(Token::Text(text.xml10_content().into_owned())),
                Event::CData(text) => Ok(Token::Text(text.xml10_content().into_owned())),
                Event::GeneralRef(reference) => {
                    if reference.is_char_ref() {
                        let character = reference.resolve_char_ref().map_err(|_| malformed())?;
                        return Ok(Token::Text(character.ok_or_else(malformed)?.to_string()));
                    }
                    let name = reference.xml10_content();
                    let text =
                        quick_xml::escape::resolve_xml_entity(&name).ok_or_else(malformed)?;
                    Ok(Token::Text(text.to_owned()))
                }
                Event::Decl(declaration) => {
                    let utf8 = match declaration.encoding() {
                        None => true,
                        Some(Ok(name)) => {
                            name.eq_ignore_ascii_case("utf-8")
                                || name.eq_ignore_ascii_case("us-ascii")
                        }
                        Some(Err(_)) => false,
                    };
                    if !utf8 || self.depth > 0 {
                        return Err(malformed());
                    }
                    continue;
                }
                Event::Comment(_) => continue,
                Event::Eof => Ok(Token::End),
                // A document type could define entities, and processing instructions have no use
                // here.
                Event::Empty(_) | Event::PI(_) | Event::DocType(_) => Err(malformed()),
            };
        }
    }
}
