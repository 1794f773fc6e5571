// Sends the requests that PeerTube makes for videos, using the same library and settings.
"use strict";
const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Readable } = require("node:stream");
const { DeleteObjectCommand, GetObjectCommand, ListObjectsV2Command, PutObjectAclCommand, S3Client } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");

async function main({ AWS_ENDPOINT_URL: endpoint, BUCKET: Bucket }) {
  const client = new S3Client({
    endpoint, region: "us-east-1", forcePathStyle: true, maxAttempts: 3,
    requestChecksumCalculation: "WHEN_REQUIRED", responseChecksumValidation: "WHEN_REQUIRED",
  });
  const video = randomBytes(12 << 20);
  const body = { "web/1.mp4": video, "hls/1/master.m3u8": "#EXTM3U", "hls/1/0.mp4": Readable.from([video]) };
  for (const [Key, Body] of Object.entries(body)) {
    const params = { Bucket, Key, Body, ACL: "public-read" };
    const done = await new Upload({ client, queueSize: 4, partSize: 5 << 20, leavePartsOnError: true, params }).done();
    assert.equal(done.Bucket, Bucket);
  }
  const seen = await fetch(`${endpoint}/${Bucket}/web/1.mp4`, { headers: { Range: "bytes=5-9" } });
  assert.equal(seen.status, 206);
  assert.deepEqual(Buffer.from(await seen.arrayBuffer()), video.subarray(5, 10));

  const { Contents } = await client.send(new ListObjectsV2Command({ Bucket, Prefix: "hls/1/" }));
  assert.deepEqual(Contents.map((one) => one.Key), ["hls/1/0.mp4", "hls/1/master.m3u8"]);
  for (const { Key } of Contents) {
    await client.send(new PutObjectAclCommand({ Bucket, Key, ACL: "private" }));
    const part = await client.send(new GetObjectCommand({ Bucket, Key, Range: "bytes=0-3" }));
    assert.equal((await part.Body.transformToByteArray()).length, 4);
    await client.send(new DeleteObjectCommand({ Bucket, Key }));
  }
  client.destroy();
}

main(process.env);
