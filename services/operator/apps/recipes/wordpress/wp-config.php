<?php
// The settings of WordPress, from the container's environment.

define('DB_HOST', 'db');
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', getenv('DB_PASSWORD'));
define('DB_CHARSET', 'utf8mb4');
$table_prefix = 'wp_';

foreach (['AUTH', 'SECURE_AUTH', 'LOGGED_IN', 'NONCE'] as $scheme) {
    define("{$scheme}_KEY", hash_hmac('sha256', "$scheme key", getenv('COOKIE_SECRET')));
    define("{$scheme}_SALT", hash_hmac('sha256', "$scheme salt", getenv('COOKIE_SECRET')));
}

define('WP_HOME', getenv('SITE_URL'));
define('WP_SITEURL', WP_HOME);
$_SERVER['HTTP_HOST'] ??= parse_url(WP_HOME, PHP_URL_HOST);
if (($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? 'https') === 'https') {
    $_SERVER['HTTPS'] = 'on';
}

define('WPMU_PLUGIN_DIR', '/recipe/plugins');
define('FS_METHOD', 'direct');
define('DISABLE_WP_CRON', true);
define('WP_AUTO_UPDATE_CORE', false);
define('DISALLOW_FILE_EDIT', true);

require_once ABSPATH . 'wp-settings.php';
