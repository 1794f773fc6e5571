// The settings of CryptPad's server.

const { MAIN_URL, SANDBOX_URL } = process.env;

module.exports = {
  ...require("./config.example"),
  httpUnsafeOrigin: MAIN_URL,
  httpSafeOrigin: SANDBOX_URL || MAIN_URL.replace(".", "-sandbox."),
  httpAddress: "0.0.0.0",
  maxWorkers: 1,
  blockDailyCheck: true,
  logPath: false,
  logToStdout: true,
  logLevel: "warn",
  // All on one volume: between two, a move is a copy and a deletion, which a power cut can separate.
  filePath: "./data/datastore",
  blobPath: "./data/blob",
  blockPath: "./data/block",
};
