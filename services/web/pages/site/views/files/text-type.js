// Media types for text. Without a charset, browsers show UTF-8 as Windows-1252.

const SAMPLE_BYTES = 64 << 10;

/** The type to store for a file. Text in another encoding gets no charset. @param {File} file */
export async function typeOf(file) {
  const type = file.type || (/\.(txt|md|log)$/i.test(file.name) ? "text/plain" : "application/octet-stream");
  if (!/^text\/[^;]+$/.test(type)) return type;
  const sample = await file.slice(0, SAMPLE_BYTES).arrayBuffer();
  try {
    // The sample can end inside a character.
    new TextDecoder("utf-8", {fatal: true}).decode(sample, {stream: file.size > SAMPLE_BYTES});
    return `${type}; charset=utf-8`;
  } catch {
    return type;
  }
}
