# The settings of Synapse that need no variable. The others are in compose.yaml.
serve_server_wellknown: true
report_stats: false
enable_registration: false
log_config: /config/logging.yaml
media_store_path: /var/tmp/media

# All users are members. The default allows one message in 5 s.
rc_message: {per_second: 2, burst_count: 30}

# Fetch the keys of other homeservers from them, not from a notary.
trusted_key_servers: []
# A host that has only IPv6 resolves to a substitute in these ranges, which Synapse blocks by
# default. The node refuses private destinations instead.
ip_range_whitelist: [198.18.0.0/15, 127.128.0.0/9]
