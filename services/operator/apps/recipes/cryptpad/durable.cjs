// CryptPad never calls fsync. This module makes its writes and renames reach the disk before their
// callbacks run. Node's write streams go through `fs.open`, and appendFile through `fs.writeFile`.

const fs = require("node:fs");
const { dirname } = require("node:path");

const { O_APPEND, O_CREAT, O_EXCL, O_SYNC, O_TRUNC, O_WRONLY } = fs.constants;
const WRITE_FLAGS = { a: O_APPEND, w: O_TRUNC, wx: O_EXCL };
const { open, rename, writeFile } = fs;

/** @param {string | number} flags */
const withSync = (flags) => (flags in WRITE_FLAGS ? WRITE_FLAGS[flags] | O_WRONLY | O_CREAT | O_SYNC : flags);

/** @param {string} path */
async function syncParent(path) {
  const directory = await fs.promises.open(dirname(path));
  await directory.sync().finally(() => directory.close());
}

fs.open = (path, flags, ...rest) => open(path, withSync(flags), ...rest);

fs.writeFile = (path, data, ...rest) => {
  const done = rest.pop();
  const options = typeof rest[0] === "string" ? { encoding: rest[0] } : rest[0];
  writeFile(path, data, { ...options, flag: withSync(options?.flag ?? "w") }, done);
};

fs.rename = (from, to, done) => rename(from, to, (error) => (error ? done(error) : syncParent(to).then(done, done)));
