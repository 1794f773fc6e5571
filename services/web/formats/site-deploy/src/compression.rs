//! Creates the compressed variants of a file.

use brotli::enc::BrotliEncoderParams;
use flate2::Compression;
use flate2::bufread::{GzEncoder, MultiGzDecoder};
use std::io::Read;
use std::ops::RangeInclusive;
use stored_sites::Encoding;

/// The sizes of files that are compressed. Smaller files fit into one packet anyway, and larger
/// ones would delay the deploy.
const COMPRESSED_SIZES: RangeInclusive<usize> = 256..=32 << 20;
/// Brotli's best quality compresses only about 1 MB/s, so it is used only for small scripts and
/// style sheets, which all pages share and which rarely change.
const BEST_QUALITY_BYTES_MAX: usize = 1 << 20;
/// The first byte of a Brotli stream with a window of up to 1 GiB, which no browser decodes.
const LARGE_WINDOW: u8 = 0x11;

/// The compressed variant of a file; `None` if it saves less than a tenth.
pub(crate) fn compress(encoding: Encoding, content_type: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    let kinds = [
        "text/",
        "javascript",
        "json",
        "+xml",
        "/xml",
        "wasm",
        "ttf",
        "otf",
        "sfnt",
        "icon",
    ];
    if !COMPRESSED_SIZES.contains(&bytes.len())
        || !kinds.iter().any(|kind| content_type.contains(kind))
    {
        return None;
    }
    let mut compressed = Vec::new();
    match encoding {
        Encoding::Gzip => GzEncoder::new(bytes, Compression::best()).read_to_end(&mut compressed),
        Encoding::Brotli => {
            let is_shared = content_type.contains("javascript") || content_type.contains("css");
            let parameters = BrotliEncoderParams {
                quality: if is_shared && bytes.len() <= BEST_QUALITY_BYTES_MAX {
                    11
                } else {
                    6
                },
                lgwin: (bytes.len().ilog2() as i32 + 1).clamp(16, 22),
                size_hint: bytes.len(),
                ..BrotliEncoderParams::default()
            };
            brotli::BrotliCompress(&mut &*bytes, &mut compressed, &parameters)
        }
    }
    .ok()?;
    (compressed.len() <= bytes.len() / 10 * 9).then_some(compressed)
}

/// Whether `compressed` decompresses to `bytes`. A build may have left an outdated file behind.
pub(crate) fn decompresses_to(encoding: Encoding, compressed: &[u8], bytes: &[u8]) -> bool {
    let decoder: Box<dyn Read> = match encoding {
        Encoding::Gzip => Box::new(MultiGzDecoder::new(compressed)),
        Encoding::Brotli if compressed.first() == Some(&LARGE_WINDOW) => return false,
        Encoding::Brotli => Box::new(brotli::Decompressor::new(compressed, 4096)),
    };
    let mut plain = Vec::new();
    let read = decoder.take(bytes.len() as u64 + 1).read_to_end(&mut plain);
    read.is_ok() && plain == bytes
}
