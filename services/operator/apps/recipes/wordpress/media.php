<?php
/**
 * Plugin Name: Trousseau storage
 * Description: Keeps the media library in a bucket, and syncs installed plugins, themes and fonts.
 */

namespace Trousseau;

require '/recipe/bucket.php';
stream_wrapper_register('bucket', BucketStream::class);

// Only uploads/YEAR/MONTH is in the bucket. Plugins expect a real file system in the rest of uploads.
add_filter('pre_option_uploads_use_yearmonth_folders', '__return_true');
add_filter('upload_dir', function ($directory) {
    // update.php receives the archives of plugins and themes, and ZipArchive cannot read a stream.
    $is_archive = ($GLOBALS['pagenow'] ?? '') === 'update.php';
    return $is_archive ? $directory : ['path' => bucket_path($directory['path'])] + $directory;
}, PHP_INT_MAX);
add_filter('get_attached_file', fn ($file) => $file && !is_file($file) ? bucket_path($file) : $file);
add_filter('_wp_relative_upload_path', fn ($file) => str_replace(BUCKET, '', $file));
// ImageMagick would pass uploads to Ghostscript, and is not bound by PHP's memory limit.
add_filter('wp_image_editors', fn () => ['WP_Image_Editor_GD']);

// WordPress deletes thumbnails anywhere, but the file and its earlier versions only on the volume.
add_action('delete_attachment', function ($id) {
    $file = (string) get_attached_file($id);
    if (!str_starts_with($file, BUCKET)) {
        return;
    }
    wp_delete_file($file);
    foreach (get_post_meta($id, '_wp_attachment_backup_sizes', true) ?: [] as $version) {
        wp_delete_file(dirname($file) . '/' . wp_basename($version['file']));
    }
});

// WordPress never calls fsync.
add_filter('upgrader_post_install', function ($result) {
    sync_volume();
    return $result;
}, PHP_INT_MAX);
add_filter('wp_handle_upload', function ($upload) {
    if (!str_starts_with($upload['file'], BUCKET)) {
        sync_volume();
    }
    return $upload;
});

// The core is in the read-only image.
add_filter('user_has_cap', fn ($rights) => ['update_core' => false] + $rights);

function bucket_path(string $path): string
{
    return preg_replace('#^' . WP_CONTENT_DIR . '/uploads/(?=\d{4}/\d\d(/[^/]+)?$)#', BUCKET, $path);
}

function sync_volume(): void
{
    exec('sync --file-system ' . WP_CONTENT_DIR, result_code: $status);
    if ($status !== 0) {
        throw new \RuntimeException('cannot sync the volume');
    }
}
