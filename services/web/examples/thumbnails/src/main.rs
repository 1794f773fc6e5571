//! A function that makes a thumbnail `small/KEY` of each JPEG that is uploaded:
//!
//! ```sh
//! trousseau function deploy thumbnails ./thumbnails --bucket album --write --on-upload photos/
//! ```

use function_kit::{Bucket, Request, Response, Result};
use jpeg_decoder::{Decoder, PixelFormat};
use jpeg_encoder::{ColorType, Encoder};

const PREFIX: &str = "small/";
/// The longer side of a thumbnail, in pixels.
const SIDE: u16 = 256;
const QUALITY: u8 = 80;

fn main() -> Result<()> {
    function_kit::serve(handle)
}

async fn handle(request: Request, bucket: &Bucket) -> Result<Response> {
    let key = function_kit::event_key(&request).ok_or("this function handles only events")?;
    // Skip thumbnails: storing one also triggers an upload event.
    if !key.starts_with(PREFIX)
        && let Some(photo) = bucket.get(&key).await?
    {
        match thumbnail(&photo) {
            Ok(small) => {
                bucket
                    .put(&format!("{PREFIX}{key}"), "image/jpeg", small.into())
                    .await?
            }
            // Not returned as an error, because the node would retry the event.
            Err(why) => eprintln!("cannot create a thumbnail of {key}: {why}"),
        }
    }
    Ok(Response::default())
}

fn thumbnail(photo: &[u8]) -> Result<Vec<u8>> {
    let mut decoder = Decoder::new(photo);
    let (width, height) = decoder.scale(SIDE, SIDE)?; // shrinks by at most a factor of 8
    let pixels = decoder.decode()?;
    let (color, bytes) = match decoder.info().map(|info| info.pixel_format) {
        Some(PixelFormat::RGB24) => (ColorType::Rgb, 3),
        Some(PixelFormat::L8) => (ColorType::Luma, 1),
        _ => return Err("unsupported pixel format".into()),
    };
    let (longer, side) = (usize::from(width.max(height).max(SIDE)), usize::from(SIDE));
    let sampled = |length: u16| {
        (0..(usize::from(length) * side).div_ceil(longer)).map(move |at| at * longer / side)
    };
    let offsets = sampled(height)
        .flat_map(|y| sampled(width).map(move |x| (y * usize::from(width) + x) * bytes));
    let small: Vec<u8> = offsets
        .filter_map(|at| pixels.get(at..at + bytes))
        .flatten()
        .copied()
        .collect();
    let mut file = Vec::new();
    Encoder::new(&mut file, QUALITY).encode(
        &small,
        sampled(width).len().try_into()?,
        sampled(height).len().try_into()?,
        color,
    )?;
    Ok(file)
}
