# Gitea with SQLite, and large files in a bucket. See docs/recipes/git.md.
services:
  gitea:
    image: docker.gitea.com/gitea:29.0.0-rootless
    entrypoint: [bash, /recipe/start.sh]
    init: true
    user: "1000:1000"
    environment:
      SITE_URL: ${SERVICE_URL_GITEA_3000}
      SITE_HOST: ${SERVICE_FQDN_GITEA}
      SSH_PORT: ${SSH_PORT}
      MEDIA_BUCKET: ${MEDIA_BUCKET}
      ADMIN_PASSWORD: ${ADMIN_PASSWORD}
      SECRET_KEY: ${GITEA_SECRET_KEY}
      INTERNAL_TOKEN: ${INTERNAL_SECRET}
      LFS_KEY: ${SERVICE_PASSWORD_64_LFS}
      TOKEN_KEY: ${SERVICE_PASSWORD_64_TOKENS}
    configs:
      - {source: start, target: /recipe/start.sh}
      - {source: settings, target: /recipe/app.ini}
      - {source: git, target: /recipe/git.sh}
      - {source: hook, target: /recipe/reference-transaction.sh}
    ports: ["${SSH_PORT}:2222"]
    volumes:
      - data:/var/lib/gitea
      - temporary:/tmp/gitea
    tmpfs: ["/etc/gitea:exec"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:3000/api/healthz"]
      interval: 30s
      start_period: 5m
    restart: always
    mem_limit: ${MEMORY:-1g}

volumes:
  data:
  temporary: {x-cache: true}

configs:
  start: {file: ./start.sh}
  settings: {file: ./app.ini}
  git: {file: ./git.sh}
  hook: {file: ./reference-transaction.sh}
