// Starts CryptPad and the proxy in front of it.

const { randomBytes } = require("node:crypto");
const fs = require("node:fs");
const { decreePath } = require("./config.js");

// CryptPad would create these two secrets itself, but then never prints the administrator's link if
// its workers are not ready yet.
const decrees = `${decreePath}/decree.ndjson`;
if (!fs.existsSync(decrees)) {
  const secrets = {
    SET_BEARER_SECRET: randomBytes(32).toString("base64"),
    ADD_INSTALL_TOKEN: randomBytes(32).toString("hex"),
  };
  const lines = Object.entries(secrets).map(([name, value]) => `${JSON.stringify([name, [value], "", Date.now()])}\n`);
  fs.mkdirSync(decreePath, { recursive: true });
  fs.writeFileSync(`${decrees}.new`, lines.join(""), { flush: true });
  fs.renameSync(`${decrees}.new`, decrees);
}

require("./login.cjs");
require("../server.js");
