// Node globals that `aws4` needs and browsers lack.
export { Buffer } from "buffer";
export * as process from "process/browser";
