<?php
// The media bucket: signed requests, and a stream wrapper for paths such as bucket://2027/01/a.png.

namespace Trousseau;

const BUCKET = 'bucket://';
const STALL_SECONDS_MAX = 60;

/** Sends a request with Signature Version 4. Throws unless it succeeds or has a tolerated status. */
function call_bucket(
    string $method,
    string $file,
    array $options = [],
    array $headers = [],
    array $tolerated = [],
): \CurlHandle {
    $key = substr($file, strlen(BUCKET));
    $path = '/' . getenv('MEDIA_BUCKET') . '/' . str_replace('%2F', '/', rawurlencode($key));
    $host = explode('://', getenv('AWS_ENDPOINT_URL'))[1];
    $time = gmdate('Ymd\THis\Z');
    $scope = substr($time, 0, 8) . '/us-east-1/s3/aws4_request';
    $signed = ["host:$host", 'x-amz-content-sha256:UNSIGNED-PAYLOAD', "x-amz-date:$time"];
    $names = 'host;x-amz-content-sha256;x-amz-date';
    $digest = hash('sha256', implode("\n", [$method, $path, '', ...$signed, '', $names, 'UNSIGNED-PAYLOAD']));
    $signature = 'AWS4' . getenv('AWS_SECRET_ACCESS_KEY');
    foreach ([...explode('/', $scope), "AWS4-HMAC-SHA256\n$time\n$scope\n$digest"] as $part) {
        $signature = hash_hmac('sha256', $part, $signature, true);
    }
    $headers[] = 'Authorization: AWS4-HMAC-SHA256 Credential=' . getenv('AWS_ACCESS_KEY_ID')
        . "/$scope, SignedHeaders=$names, Signature=" . bin2hex($signature);

    $request = curl_init(getenv('AWS_ENDPOINT_URL') . $path);
    curl_setopt_array($request, array_replace([
        CURLOPT_CUSTOMREQUEST => $method,
        CURLOPT_NOBODY => $method === 'HEAD',
        CURLOPT_HTTPHEADER => [...$signed, ...$headers],
        CURLOPT_PATH_AS_IS => true,
        CURLOPT_FAILONERROR => true,
        CURLOPT_RETURNTRANSFER => true,
        CURLOPT_LOW_SPEED_LIMIT => 1,
        CURLOPT_LOW_SPEED_TIME => STALL_SECONDS_MAX,
    ], $options));
    if (curl_exec($request) === false && !in_array(curl_getinfo($request, CURLINFO_RESPONSE_CODE), $tolerated)) {
        throw new \RuntimeException("$method $path: " . curl_error($request));
    }
    return $request;
}

/** An open object is a temporary file. PHP defines the names of the methods. */
final class BucketStream
{
    public $context;
    private $copy;
    private string $file;
    private bool $is_changed;

    public function stream_open(string $file, string $mode): bool
    {
        [$this->file, $this->copy, $this->is_changed] = [$file, tmpfile(), $mode[0] === 'w'];
        if ($mode[0] !== 'r') {
            return $this->is_changed;
        }
        $options = [CURLOPT_WRITEFUNCTION => fn ($_, $bytes) => fwrite($this->copy, $bytes)];
        return !curl_errno(call_bucket('GET', $file, $options, tolerated: [404])) && rewind($this->copy);
    }

    public function stream_read(int $length): string|false
    {
        return fread($this->copy, $length);
    }

    public function stream_write(string $bytes): int
    {
        $this->is_changed = true;
        return fwrite($this->copy, $bytes);
    }

    public function stream_seek(int $offset, int $origin): bool
    {
        return fseek($this->copy, $offset, $origin) === 0;
    }

    public function stream_tell(): int
    {
        return ftell($this->copy);
    }

    public function stream_eof(): bool
    {
        return feof($this->copy);
    }

    public function stream_stat(): array
    {
        return fstat($this->copy);
    }

    public function stream_flush(): bool
    {
        return fflush($this->copy);
    }

    /** Callers ignore the result of closing, so only the exception makes the upload fail. */
    public function stream_close(): void
    {
        if (!$this->is_changed) {
            return;
        }
        rewind($this->copy);
        call_bucket('PUT', $this->file, [
            CURLOPT_UPLOAD => true,
            CURLOPT_INFILESIZE => fstat($this->copy)['size'],
            CURLOPT_READFUNCTION => fn ($_request, $_file, $length) => fread($this->copy, $length),
        ], ['Content-Type: ' . (wp_check_filetype($this->file)['type'] ?: 'application/octet-stream')]);
        clearstatcache();
    }

    /** Objects have no permissions, but WordPress sets them after each upload. */
    public function stream_metadata(string $file, int $option): bool
    {
        return $option === STREAM_META_ACCESS;
    }

    /** The directory of each month always exists. */
    public function url_stat(string $file): array|false
    {
        if (preg_match('#://\d{4}/\d\d/?$#', $file)) {
            return ['mode' => 0040777];
        }
        $request = call_bucket('HEAD', $file, [CURLOPT_FILETIME => true], tolerated: [404]);
        return curl_errno($request) ? false : [
            'mode' => 0100666,
            'size' => curl_getinfo($request, CURLINFO_CONTENT_LENGTH_DOWNLOAD_T),
            'mtime' => curl_getinfo($request, CURLINFO_FILETIME),
        ];
    }

    public function unlink(string $file): bool
    {
        call_bucket('DELETE', $file);
        clearstatcache();
        return true;
    }
}
