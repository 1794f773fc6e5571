services:
  cryptpad:
    image: cryptpad/cryptpad:version-2026.2.2
    # Workers inherit these options. CryptPad ignores a plugin that fails to load; --require does not.
    entrypoint: [node, --require=./config/durable.cjs, --require=./lib/plugins/login, server.js]
    user: "4001:4001"
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges:true]
    init: true
    restart: always
    x-restart-unhealthy: true
    mem_limit: 1g
    expose: [3000, 3003]
    environment:
      MAIN_URL: ${SERVICE_URL_CRYPTPAD_3000}
      SANDBOX_URL: ${SANDBOX_URL:-}
      COOKIE_SECRET: ${COOKIE_SECRET}
    volumes:
      - customize:/cryptpad/customize
      - data:/cryptpad/data
    configs:
      - { source: server, target: /cryptpad/config/config.js }
      - { source: durable, target: /cryptpad/config/durable.cjs }
      - { source: login, target: /cryptpad/lib/plugins/login/index.js }
      - { source: redirect, target: /cryptpad/www/login-redirect.js }
      - { source: client, target: /cryptpad/customize.dist/application_config.js }
    healthcheck:
      test: [CMD, curl, -fsS, -o, /dev/null, "http://127.0.0.1:3000/api/config"]
      interval: 30s
      timeout: 10s
      start_period: 120s

volumes: { customize: {}, data: {} }

configs:
  server: { file: ./config.cjs }
  durable: { file: ./durable.cjs }
  login: { file: ./login.cjs }
  redirect: { file: ./login-redirect.js }
  client:
    content: |
      define(["/common/application_config_internal.js"], (defaults) =>
        Object.assign(defaults, { loginSalt: "${LOGIN_SALT}" }));
