// The settings of CryptPad's server.

module.exports = {
  ...require("../config.local/config.example"),
  maxWorkers: { core: 1, http: 1, storage: 1, "storage-http": 1 },
  blockDailyCheck: true,
  logPath: false,
  logToStdout: true,
  logLevel: "warn",
  // All on one volume: between two, a move is a copy and a deletion, which a power cut can separate.
  filePath: "./data/datastore",
  blobPath: "./data/blob",
  blockPath: "./data/block",
};
