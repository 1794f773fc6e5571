// The addresses of CryptPad's processes. They listen only on loopback, behind the proxy in login.cjs.

const { MAIN_URL, SANDBOX_URL } = process.env;
const host = "127.0.0.1";

module.exports = {
  public: {
    origin: MAIN_URL,
    sandboxOrigin: SANDBOX_URL || MAIN_URL.replace(".", "-sandbox."),
    httpHost: host,
    httpPort: 3001,
  },
  front: [{ host, port: 3010 }],
  core: [{ host, port: 3020 }],
  storage: [{ host, port: 3030, wsPort: 3040 }],
};
