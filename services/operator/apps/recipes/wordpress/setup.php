<?php
// Installs or upgrades the database before the web server starts, so no visitor sees the wizard.

$database = new mysqli('db', 'wordpress', getenv('DB_PASSWORD'), 'wordpress');
$tables = array_column($database->query('SHOW TABLES')->fetch_all(), 0);
$is_new = !$tables || in_array('unfinished_setup', $tables, true);
if ($is_new) {
    $database->query('CREATE TABLE IF NOT EXISTS unfinished_setup (id INT)');
    foreach (array_diff($tables, ['unfinished_setup']) as $table) {
        $database->query("DROP TABLE `$table`");
    }
}

/** Replaces the function that mails the first password. */
function wp_new_blog_notification(): void
{
}

// WordPress exits with status 0 after most errors.
register_shutdown_function(fn () => exit(defined('SETUP_FINISHED') ? 0 : 1));
define('WP_INSTALLING', true);
require '/usr/src/wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
add_filter('pre_http_request', fn () => new WP_Error('setup', 'The site is not running yet.'));

if ($is_new) {
    // This account only owns the sample content.
    $email = 'wordpress@' . $_SERVER['HTTP_HOST'];
    $owner = wp_install(getenv('TITLE'), 'wordpress', $email, true, '', wp_generate_password(32));
    (new WP_User($owner['user_id']))->set_role('');
    update_option('default_comment_status', 'closed');
    update_option('default_ping_status', 'closed');
    $wpdb->query("UPDATE $wpdb->posts SET comment_status = 'closed', ping_status = 'closed'");
    update_option('permalink_structure', '/%postname%/');
    delete_option('rewrite_rules');
    Trousseau\sync_volume();
    $database->query('DROP TABLE unfinished_setup');
}
wp_upgrade();
foreach (get_users(['role' => 'administrator']) as $administrator) {
    Trousseau\assign_role($administrator);
}
define('SETUP_FINISHED', true);
