// The picture beside a file's name: an icon for its kind, which a thumbnail replaces for an image.

import {base64, presign} from "../../s3.js";
import {afterShown, h, icon} from "../../ui.js";

/** A larger image is not downloaded for a list. A photo has a small copy in its first bytes. */
const WHOLE_BYTES_MAX = 1 << 20, EXIF_BYTES_MAX = 68 << 10;
/** Rows that only scroll past load nothing. */
const DELAY_MS = 150;
const HOUR_MS = 3600e3;

/** @type {[import("../../ui/icons.js").IconName, RegExp][]} */
const KINDS = [
  ["image", /\.(jpe?g|png|gif|webp|avif|svg|bmp|ico)$/i], ["video", /\.(mp4|webm|mov|mkv|avi|m4v)$/i],
  ["audio", /\.(mp3|ogg|opus|flac|wav|m4a)$/i], ["archive", /\.(zip|tar|t?gz|xz|zst|7z|bz2|rar)$/i],
  ["code", /\.(html?|css|m?js|ts|json|xml|ya?ml|toml|sh|py|rs)$/i], ["text", /\.(txt|md|pdf|csv|log|docx?|od[tsp]|xlsx?|rtf)$/i],
];

/** @param {string} key */
export const kindOf = key => KINDS.find(([, pattern]) => pattern.test(key))?.[0] ?? "file";

/** @param {string} bucket @param {import("./listing.js").Entry} entry */
export function thumbnail(bucket, entry) {
  const kind = entry.isFolder ? "folder" : kindOf(entry.key), box = h("span", {class: `thumbnail kind-${kind}`}, icon(kind));
  const show = async () => {
    const src = await source(bucket, entry).catch(() => null); // the icon stays
    if (src) h("img", {src, alt: "", onload: event => box.replaceChildren(event.target)});
  };
  if (kind === "image" && entry.etag) afterShown(box, DELAY_MS, show);
  return box;
}

/** @param {string} bucket @param {import("./listing.js").Entry} entry */
async function source(bucket, {key, bytes, modifiedMs}) {
  // The URL stays the same for an hour unless the file changes, so that the browser's cache works.
  const fromMs = Math.max(modifiedMs, Date.now() - Date.now() % HOUR_MS);
  const url = await presign(`${bucket}/${key}`, 7200, {"response-cache-control": "private, max-age=3600"}, {fromMs});
  if (bytes <= WHOLE_BYTES_MAX) return url;
  if (!/\.jpe?g$/i.test(key)) return null;
  const response = await fetch(url, {headers: {range: `bytes=0-${EXIF_BYTES_MAX - 1}`}});
  const embedded = response.status === 206 && embeddedThumbnail(new Uint8Array(await response.arrayBuffer()));
  return embedded && `data:image/jpeg;base64,${base64(embedded)}`;
}

/**
 * The JPEG image inside the Exif segment of a photo. It gets a copy of that segment, which has the orientation.
 * @param {Uint8Array} bytes
 */
function embeddedThumbnail(bytes) {
  const MARKER = 0xff, START_OF_IMAGE = 0xd8, EXIF = 0xe1;
  for (let at = 2, end; bytes[at] === MARKER; at = end) {
    end = at + 2 + (bytes[at + 2] << 8 | bytes[at + 3]);
    if (bytes[at + 1] !== EXIF) continue;
    const segment = bytes.subarray(at, end);
    const start = segment.findIndex((byte, index) => byte === MARKER && segment[index + 1] === START_OF_IMAGE && segment[index + 2] === MARKER);
    return start < 0 ? null : Uint8Array.from([MARKER, START_OF_IMAGE, ...segment, ...segment.subarray(start + 2)]);
  }
  return null;
}
