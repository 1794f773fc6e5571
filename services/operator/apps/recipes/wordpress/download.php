<?php
// Streams a file of the media library from the private bucket, without loading WordPress.

namespace Trousseau;

require '/recipe/bucket.php';

$method = $_SERVER['REQUEST_METHOD'];
if ($method !== 'GET' && $method !== 'HEAD') {
    header('Allow: GET, HEAD', true, 405);
    exit;
}
if (!preg_match('#^/wp-content/uploads/(\d{4}/\d\d/[^/]{1,255})$#Du', $_SERVER['SCRIPT_URL'], $match)) {
    http_response_code(404);
    exit;
}

$conditions = [];
foreach (getallheaders() as $name => $value) {
    if (preg_match('/^(range|if-range|if-none-match|if-modified-since)$/i', $name)) {
        $conditions[] = "$name: $value";
    }
}

function forward_header(\CurlHandle $request, string $line): int
{
    $status = curl_getinfo($request, CURLINFO_RESPONSE_CODE);
    if ($status < 400 && preg_match('/^(content-(type|length|range)|accept-ranges|etag|last-modified):/i', $line)) {
        header(trim($line), true, $status);
    }
    // A document must not run scripts as the site.
    if (preg_match('/^content-type:.*(html|xml)/i', $line)) {
        header('Content-Security-Policy: sandbox');
    }
    return strlen($line);
}

header('X-Content-Type-Options: nosniff');
$options = [CURLOPT_RETURNTRANSFER => false, CURLOPT_HEADERFUNCTION => forward_header(...)];
$request = call_bucket($method, BUCKET . $match[1], $options, $conditions, tolerated: [400, 404, 416]);
if (!headers_sent()) {
    http_response_code(curl_getinfo($request, CURLINFO_RESPONSE_CODE));
}
