<?php
// The settings that the recipe determines. They override config.php.

$CONFIG = [
    'overwrite.cli.url' => getenv('SITE_URL'),
    'trusted_domains' => [parse_url(getenv('SITE_URL'), PHP_URL_HOST)],
    'trusted_proxies' => ['172.18.0.1'],
    'apps_paths' => [
        ['path' => '/usr/src/nextcloud/apps', 'url' => '/apps', 'writable' => false],
        ['path' => '/usr/src/nextcloud/store_apps', 'url' => '/store_apps', 'writable' => true],
    ],
    'objectstore' => [
        'class' => '\OC\Files\ObjectStore\S3',
        'arguments' => [
            'bucket' => getenv('FILES_BUCKET'),
            'objectPrefix' => trim(file_get_contents('/state/config/object-prefix')),
            'hostname' => parse_url(getenv('AWS_ENDPOINT_URL'), PHP_URL_HOST),
            'port' => parse_url(getenv('AWS_ENDPOINT_URL'), PHP_URL_PORT),
            'region' => 'us-east-1',
            'key' => getenv('AWS_ACCESS_KEY_ID'),
            'secret' => getenv('AWS_SECRET_ACCESS_KEY'),
            'use_ssl' => false,
            'use_path_style' => true,
            'verify_bucket_exists' => false,
        ],
    ],
    'memcache.local' => '\OC\Memcache\APCu',
    'log_type' => 'errorlog',
    'skeletondirectory' => '',
    'upgrade.disable-web' => true,
    'lost_password_link' => 'disabled',
    // LDAP provides the accounts, so members can share with those who have never logged in.
    'user_oidc' => ['auto_provision' => false],
    // The issuer has a reserved address. The node blocks connections to the LAN.
    'allow_local_remote_servers' => true,
    'default_certificates_bundle_path' => getenv('SSL_CERT_FILE') ?: '/etc/ssl/certs/ca-certificates.crt',
];
