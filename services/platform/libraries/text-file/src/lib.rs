//! Small text files that the operator names on the command line: `node.toml`, a token, a URL, a
//! policy. They are UTF-8, or UTF-16 with a byte order mark, as some editors on Windows write them.
#![forbid(unsafe_code)]

use node_config::FILE_BYTES_MAX;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Reads a file of at most [`FILE_BYTES_MAX`] bytes, without its byte order mark. Errors include
/// the path and, for invalid UTF-8, the line number.
pub fn read(path: &Path) -> Result<String, String> {
    let file = path.display();
    let context = |error: std::io::Error| format!("{file}: {error}");
    let mut bytes = Vec::new();
    File::open(path)
        .map_err(context)?
        .take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(context)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("{file}: longer than {FILE_BYTES_MAX} bytes"));
    }
    decode(bytes, file)
}

/// Decodes the bytes of `file`, and removes their byte order mark.
pub fn decode(bytes: Vec<u8>, file: impl Display) -> Result<String, String> {
    let wide = match bytes.as_slice() {
        [0xff, 0xfe, text @ ..] => Some(units(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => Some(units(text, u16::from_be_bytes)),
        _ => None,
    };
    if let Some(units) = wide {
        return String::from_utf16(&units).map_err(|_| format!("{file}: not UTF-16"));
    }
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        let before = error.as_bytes().iter().take(valid);
        let line = 1 + before.filter(|byte| **byte == b'\n').count();
        format!("{file}:{line}: not UTF-8")
    })?;
    Ok(match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    })
}

/// The code units of UTF-16. An incomplete one at the end counts as invalid text.
fn units(text: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u16> {
    let pairs = text.chunks(2);
    let pair = |pair: &[u8]| <[u8; 2]>::try_from(pair).map_or(0xdc00, unit);
    pairs.map(pair).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn files_of_common_editors_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("text");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read(&path).map_err(|why| why.replace(&path.display().to_string(), "F"))
        };
        let wide = |unit: fn(u16) -> [u8; 2]| {
            let text = "\u{feff}{\"a\": \"é\"}".encode_utf16();
            text.flat_map(unit).collect::<Vec<u8>>()
        };
        let expected = Ok("{\"a\": \"é\"}".to_owned());
        assert_eq!(read("{\"a\": \"é\"}".as_bytes()), expected);
        assert_eq!(read("\u{feff}{\"a\": \"é\"}".as_bytes()), expected);
        assert_eq!(read(&wide(u16::to_le_bytes)), expected);
        assert_eq!(read(&wide(u16::to_be_bytes)), expected);
        assert_eq!(read(b"\xff\xfea"), Err("F: not UTF-16".into()));
        assert_eq!(read(b"a\nb\xe9"), Err("F:2: not UTF-8".into()));
    }
}
