//! The media type of a file.

/// Each line has a type and its file name extensions. It is one string because a table of pointers,
/// as in mime_guess, needs relocations, which cost memory in every process of a node.
const TYPES: &str = "\
application/atom+xml atom
application/epub+zip epub
application/geo+json geojson
application/gpx+xml gpx
application/gzip gz tgz
application/json json map
application/ld+json jsonld
application/manifest+json webmanifest
application/msword doc
application/pdf pdf
application/rss+xml rss
application/vnd.android.package-archive apk
application/vnd.apple.mpegurl m3u8
application/vnd.ms-fontobject eot
application/vnd.oasis.opendocument.presentation odp
application/vnd.oasis.opendocument.spreadsheet ods
application/vnd.oasis.opendocument.text odt
application/vnd.openxmlformats-officedocument.presentationml.presentation pptx
application/vnd.openxmlformats-officedocument.spreadsheetml.sheet xlsx
application/vnd.openxmlformats-officedocument.wordprocessingml.document docx
application/wasm wasm
application/x-tar tar
application/xhtml+xml xhtml
application/xml xml xsl xslt opml
application/zip zip
audio/aac aac
audio/flac flac
audio/mp4 m4a
audio/mpeg mp3
audio/ogg oga ogg opus
audio/wav wav
font/otf otf
font/ttf ttf
font/woff woff
font/woff2 woff2
image/apng apng
image/avif avif
image/bmp bmp
image/gif gif
image/jpeg jpg jpeg
image/jxl jxl
image/png png
image/svg+xml svg
image/tiff tif tiff
image/webp webp
image/x-icon ico
model/gltf+json gltf
model/gltf-binary glb
text/calendar ics
text/css css
text/csv csv
text/html html htm
text/javascript js mjs cjs
text/markdown md
text/plain txt
text/vcard vcf
text/vtt vtt
video/mp4 mp4 m4v
video/ogg ogv
video/quicktime mov
video/webm webm";

/// The value of `Content-Type` for a file.
pub(crate) fn content_type(path: &str, bytes: &[u8]) -> String {
    let extension = path.rsplit_once('.').unwrap_or_default().1;
    let is_listed = |list: &str| {
        list.split(' ')
            .any(|one| one.eq_ignore_ascii_case(extension))
    };
    let mut lines = TYPES.lines().filter_map(|line| line.split_once(' '));
    let known = lines.find_map(|(name, list)| is_listed(list).then_some(name));
    let is_text = std::str::from_utf8(bytes).is_ok() && !bytes.contains(&0);
    match known {
        // Only UTF-8 text gets a charset. Other text can declare its own, as HTML does with <meta>.
        Some(known) if is_text && known.starts_with("text/") => format!("{known}; charset=utf-8"),
        Some(known) => known.into(),
        None if is_text => "text/plain; charset=utf-8".into(),
        None => "application/octet-stream".into(),
    }
}
