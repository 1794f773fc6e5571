<?php
/**
 * Plugin Name: Trousseau login
 * Description: Replaces passwords with the cluster's login (OpenID Connect with PKCE).
 */

namespace Trousseau;

const LOGIN_COOKIE = '__Host-wordpress-login';
const SESSION_SECONDS = 12 * HOUR_IN_SECONDS;
const ISSUER_TIMEOUT_SECONDS = 15;

add_action('login_form_login', function () {
    if (isset($_GET['loggedout'])) {
        wp_safe_redirect(home_url());
    } elseif (isset($_GET['state'])) {
        finish_login();
    } else {
        begin_login();
    }
    exit;
});

// A password would keep working after the removal from the group.
remove_filter('authenticate', 'wp_authenticate_username_password', 20);
remove_filter('authenticate', 'wp_authenticate_email_password', 20);
add_filter('allow_password_reset', '__return_false');
add_filter('show_password_fields', '__return_false');
add_filter('auth_cookie_expiration', fn () => SESSION_SECONDS);
// This dialog logs in within a frame, which the console forbids.
add_filter('wp_auth_check_load', '__return_false');
// With a script in a post, an editor could act as the administrator who reads it.
add_filter('user_has_cap', fn ($rights) => ['unfiltered_html' => !empty($rights['install_plugins'])] + $rights);

function begin_login(): void
{
    $verifier = bin2hex(random_bytes(32));
    set_login_cookie($verifier . ' ' . text_field($_GET, 'redirect_to'));
    wp_redirect(call_issuer(getenv('OIDC_DISCOVERY_URL'))['authorization_endpoint'] . '?' . http_build_query([
        'response_type' => 'code',
        'scope' => 'openid profile email',
        'client_id' => getenv('OIDC_CLIENT_ID'),
        'redirect_uri' => getenv('OIDC_REDIRECT_URI'),
        'state' => wp_hash($verifier),
        'code_challenge' => rtrim(strtr(base64_encode(hash('sha256', $verifier, true)), '+/', '-_'), '='),
        'code_challenge_method' => 'S256',
    ]));
}

function finish_login(): void
{
    [$verifier, $destination] = explode(' ', text_field($_COOKIE, LOGIN_COOKIE), 2) + ['', ''];
    if (!$verifier || !hash_equals(wp_hash($verifier), text_field($_GET, 'state'))) {
        refuse_login('the login has expired, or began in another browser');
    }
    set_login_cookie('');
    $endpoints = call_issuer(getenv('OIDC_DISCOVERY_URL'));
    $tokens = call_issuer($endpoints['token_endpoint'], ['method' => 'POST', 'body' => [
        'grant_type' => 'authorization_code',
        'code' => text_field($_GET, 'code'),
        'code_verifier' => $verifier,
        'client_id' => getenv('OIDC_CLIENT_ID'),
        'client_secret' => getenv('OIDC_CLIENT_SECRET'),
        'redirect_uri' => getenv('OIDC_REDIRECT_URI'),
    ]]);
    $headers = ['Authorization' => "Bearer $tokens[access_token]"];
    $claims = call_issuer($endpoints['userinfo_endpoint'], ['headers' => $headers]);
    $id = $claims['sub'] ?: refuse_login('the issuer named no user');
    $user = get_users(['meta_key' => 'trousseau_id', 'meta_value' => $id])[0] ?? create_user($claims);
    assign_role($user);
    wp_set_auth_cookie($user->ID);
    do_action('wp_login', $user->user_login, $user);
    wp_safe_redirect($destination ?: admin_url());
}

/** Never takes over an account that has the same name or address. */
function create_user(array $claims): \WP_User
{
    global $wpdb;
    [$name, $email] = [$claims['preferred_username'], $claims['email'] ?? ''];
    $wpdb->query('START TRANSACTION');
    $id = wp_insert_user(wp_slash([
        'user_login' => username_exists($name) ? $claims['sub'] : $name,
        'user_pass' => wp_generate_password(32),
        'user_email' => email_exists($email) ? '' : $email,
        'display_name' => $claims['name'] ?? $name,
        'role' => 'editor',
        'meta_input' => ['trousseau_id' => $claims['sub'], 'trousseau_name' => $name],
    ]));
    if (is_wp_error($id)) {
        refuse_login($id->get_error_code());
    }
    $wpdb->query('COMMIT');
    return new \WP_User($id);
}

/** ADMINS alone names the administrators. They assign the lower roles in WordPress. */
function assign_role(\WP_User $user): void
{
    $administrators = preg_split('/[\s,]+/', getenv('ADMINS'), flags: PREG_SPLIT_NO_EMPTY);
    if (in_array($user->get('trousseau_name'), $administrators, true)) {
        $user->set_role('administrator');
    } elseif (in_array('administrator', $user->roles, true)) {
        $user->set_role('editor');
    }
}

function call_issuer(string $url, array $options = []): array
{
    $response = wp_remote_request($url, $options + [
        'timeout' => ISSUER_TIMEOUT_SECONDS,
        'sslcertificates' => getenv('SSL_CERT_FILE') ?: '/etc/ssl/certs/ca-certificates.crt',
    ]);
    $status = wp_remote_retrieve_response_code($response);
    if ($status !== 200) {
        refuse_login(is_wp_error($response) ? $response->get_error_message() : "the issuer answered $status");
    }
    return json_decode(wp_remote_retrieve_body($response), true);
}

function text_field(array $fields, string $name): string
{
    return is_string($fields[$name] ?? null) ? wp_unslash($fields[$name]) : '';
}

function set_login_cookie(string $value): void
{
    setcookie(LOGIN_COOKIE, $value, ['path' => '/', 'secure' => true, 'httponly' => true, 'samesite' => 'Lax']);
}

/** Shows texts that WordPress translates, and logs the reason. */
function refuse_login(string $reason): never
{
    error_log("login failed: $reason");
    $options = ['response' => 403, 'link_url' => wp_login_url(), 'link_text' => __('Please try again.')];
    wp_die(__('Sorry, you are not allowed to access this page.'), '', $options);
}
