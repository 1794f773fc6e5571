services:
  synapse:
    image: ghcr.io/element-hq/synapse:v1.163.2
    entrypoint: [python, -m, synapse.app.homeserver, -c, /homeserver.yaml]
    working_dir: /data
    volumes: ["data:/data"]
    configs: [{source: homeserver, target: /homeserver.yaml}]
volumes:
  data:
configs:
  homeserver:
    content: |
      server_name: home.test
      public_baseurl: ${URL}/
      report_stats: false
      signing_key: ed25519 test AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
      macaroon_secret_key: secret
      trusted_key_servers: []
      database: {name: sqlite3, args: {database: /data/db}}
      listeners: [{port: 8008, type: http, x_forwarded: true, bind_addresses: [0.0.0.0], resources: [{names: [client]}]}]
      sso: {client_whitelist: ["${URL}/"]}
      oidc_providers:
        - idp_id: trousseau
          idp_name: Trousseau
          issuer: "${OIDC_ISSUER}"
          client_id: "${OIDC_CLIENT_ID}"
          client_secret: "${OIDC_CLIENT_SECRET}"
          scopes: [openid, profile, email]
          user_mapping_provider:
            config:
              localpart_template: "{{ user.preferred_username }}"
              display_name_template: "{{ user.name }}"
