services:
  cryptpad:
    image: cryptpad/cryptpad:version-2026.10.2
    # All processes of CryptPad inherit --require.
    entrypoint: [node, --require=./config/durable.cjs, config/start.cjs]
    user: "4001:4001"
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges:true]
    init: true
    restart: always
    x-restart-unhealthy: true
    mem_limit: 1g
    expose: [3000]
    environment:
      MAIN_URL: ${SERVICE_URL_CRYPTPAD_3000}
      SANDBOX_URL: ${SANDBOX_URL:-}
      COOKIE_SECRET: ${COOKIE_SECRET}
    volumes:
      - customize:/cryptpad/customize
      - data:/cryptpad/data
    configs:
      - { source: start, target: /cryptpad/config/start.cjs }
      - { source: server, target: /cryptpad/config/config.js }
      - { source: infra, target: /cryptpad/config/infra.js }
      - { source: durable, target: /cryptpad/config/durable.cjs }
      - { source: login, target: /cryptpad/config/login.cjs }
      - { source: redirect, target: /cryptpad/www/login-redirect.js }
      - { source: client, target: /cryptpad/customize.dist/application_config.js }
    healthcheck:
      test: [CMD, curl, -fsS, -o, /dev/null, "http://127.0.0.1:3000/api/config"]
      interval: 30s
      timeout: 10s
      start_period: 120s

volumes: { customize: {}, data: {} }

configs:
  start: { file: ./start.cjs }
  server: { file: ./config.cjs }
  infra: { file: ./infra.cjs }
  durable: { file: ./durable.cjs }
  login: { file: ./login.cjs }
  redirect: { file: ./login-redirect.js }
  client:
    content: |
      define(["/common/application_config_internal.js"], (defaults) =>
        Object.assign(defaults, { loginSalt: "${LOGIN_SALT}" }));
