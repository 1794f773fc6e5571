// Writes a zip archive without compression (APPNOTE.TXT, sections 4.3.7, 4.3.12 and 4.3.16). The
// contents stay blobs, which the browser may keep on its disk.

/** The limits of the format without its 64-bit extension, with room for the headers. */
export const ZIP_FILES_MAX = 65_000, ZIP_BYTES_MAX = 2 ** 31;
const VERSION = 20, UTF8_NAMES = 1 << 11;

const CRC_TABLE = Uint32Array.from({length: 256}, (_, byte) => {
  for (let bit = 0; bit < 8; bit++) byte = byte & 1 ? 0xedb88320 ^ (byte >>> 1) : byte >>> 1;
  return byte;
});

/** @param {Blob} blob */
async function crc32(blob) {
  const reader = blob.stream().getReader();
  let crc = ~0;
  for (let chunk; (chunk = (await reader.read()).value);) {
    for (let index = 0; index < chunk.length; index++) crc = CRC_TABLE[(crc ^ chunk[index]) & 255] ^ (crc >>> 8);
  }
  return ~crc;
}

/** @param {number} value */
const u16 = value => [value & 255, (value >>> 8) & 255];
/** @param {number} value */
const u32 = value => [...u16(value), ...u16(value >>> 16)];

/** The time and the date in the format of MS-DOS. @param {Date} time */
const dosTime = time => [
  ...u16(time.getHours() << 11 | time.getMinutes() << 5 | time.getSeconds() >> 1),
  ...u16(Math.max(0, time.getFullYear() - 1980) << 9 | (time.getMonth() + 1) << 5 | time.getDate()),
];

/** @typedef {{path: string, blob: Blob, modifiedMs: number}} Member */

/** A name must not lead out of the folder into which the archive is unpacked. @param {string} path */
const safeName = path => path.replaceAll("\\", "_").replace(/\/+/g, "/").replace(/^\//, "").replace(/(^|\/)\.\.(?=\/|$)/g, "$1__");

/** The members by their names. A file gets a number if another file or a folder has its name. @param {Member[]} files */
function byUniqueName(files) {
  const wanted = files.map(file => ({file, name: safeName(file.path)})).filter(({name}) => name);
  const folders = new Set(wanted.flatMap(({name}) => [...name.matchAll(/\//g)].map(({index}) => name.slice(0, index))));
  // Files whose path is already safe have the first claim to it.
  const members = new Map(wanted.filter(({file, name}) => name === file.path && !folders.has(name)).map(({file, name}) => [name, file]));
  let count = 1;
  for (const {file, name} of wanted) {
    if (members.get(name) === file) continue;
    let unique = name;
    while (!name.endsWith("/") && (members.has(unique) || folders.has(unique))) unique = name.replace(/(\.[^./]+)?$/, ` (${++count})$&`);
    members.set(unique, file);
  }
  return members;
}

/** @param {Member[]} files */
export async function zip(files) {
  /** @type {BlobPart[]} */
  const parts = [];
  /** @type {BlobPart[]} */
  const directory = [];
  let offset = 0;
  for (const [path, {blob, modifiedMs}] of byUniqueName(files)) {
    const name = new TextEncoder().encode(path);
    const shared = [
      ...u16(VERSION), ...u16(UTF8_NAMES), ...u16(0), ...dosTime(new Date(modifiedMs)),
      ...u32(await crc32(blob)), ...u32(blob.size), ...u32(blob.size), ...u16(name.length), ...u16(0),
    ];
    const header = Uint8Array.of(...u32(0x04034b50), ...shared, ...name);
    parts.push(header, blob);
    directory.push(Uint8Array.of(...u32(0x02014b50), ...u16(VERSION), ...shared, ...u16(0), ...u16(0), ...u16(0), ...u32(0), ...u32(offset), ...name));
    offset += header.length + blob.size;
  }
  const index = new Blob(directory);
  const end = Uint8Array.of(...u32(0x06054b50), ...u32(0), ...u16(directory.length), ...u16(directory.length), ...u32(index.size), ...u32(offset), ...u16(0));
  return new Blob([...parts, index, end], {type: "application/zip"});
}
