x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  init: true
  restart: always
  x-restart-unhealthy: true

x-health: &health
  interval: 30s
  timeout: 10s
  start_period: 60s

services:
  rooms:
    <<: *confined
    image: node:26.15.1-bookworm-slim
    entrypoint: [node, /app/server.mjs]
    user: node
    mem_limit: 256m
    networks: [rooms]
    expose: [8080]
    environment:
      LINK_DAYS: ${LINK_DAYS:-30}
      LINK_SECRET: ${LINK_SECRET}
      RELAY_PORT: ${RELAY_PORT}
      TURN_SECRET: ${TURN_SECRET}
    configs:
      - { source: server, target: /app/server.mjs }
      - { source: rooms, target: /app/rooms.mjs }
      - { source: html, target: /app/page.html }
      - { source: style, target: /app/page.css }
      - { source: page, target: /app/page.mjs }
      - { source: peer, target: /app/peer.mjs }
    healthcheck:
      <<: *health
      test:
        - CMD
        - bash
        - -c
        - exec 3<>/dev/tcp/127.0.0.1/8080 && printf 'GET /room/ HTTP/1.0\r\n\r\n' >&3 && grep -q '200 OK' <&3

  relay:
    <<: *confined
    image: coturn/coturn:4.19.2
    entrypoint: [sh, /etc/relay.sh]
    user: nobody
    mem_limit: 256m
    ports: ["${RELAY_PORT}:3478/udp", "${RELAY_PORT}:3478/tcp"]
    tmpfs: ["/tmp:size=4m"]
    environment:
      TURN_SECRET: ${TURN_SECRET}
    configs:
      - { source: relay, target: /etc/relay.sh }
    healthcheck:
      <<: *health
      test: [CMD, turnutils_stunclient, 127.0.0.1]

networks:
  rooms: { internal: true }

configs:
  server: { file: ./server.mjs }
  rooms: { file: ./rooms.mjs }
  html: { file: ./page.html }
  style: { file: ./page.css }
  page: { file: ./page.mjs }
  peer: { file: ./peer.mjs }
  relay: { file: ./relay.sh }
