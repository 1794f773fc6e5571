"""OpenTofu with the AWS provider creates a bucket with its settings, and destroys it."""

import subprocess

import pytest

from conda import conda_program
from home import CONDA

RESOURCES = """
data "aws_canonical_user_id" "me" {}
resource "aws_s3_bucket" "site" {
  bucket        = "site"
  force_destroy = true
  tags          = { team = "web" }
}
resource "aws_s3_bucket_ownership_controls" "site" {
  bucket = aws_s3_bucket.site.id
  rule { object_ownership = "BucketOwnerPreferred" }
}
resource "aws_s3_bucket_acl" "site" {
  bucket = aws_s3_bucket_ownership_controls.site.bucket
  access_control_policy {
    owner { id = data.aws_canonical_user_id.me.id }
    grant {
      permission = "FULL_CONTROL"
      grantee {
        type = "CanonicalUser"
        id   = data.aws_canonical_user_id.me.id
      }
    }
  }
}
resource "aws_s3_bucket_public_access_block" "site" {
  bucket            = aws_s3_bucket.site.id
  block_public_acls = true
}
resource "aws_s3_bucket_policy" "site" {
  bucket = aws_s3_bucket.site.id
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{
      Effect = "Allow", Principal = "*", Action = "s3:GetObject", Resource = "${aws_s3_bucket.site.arn}/*"
    }]
  })
}
resource "aws_s3_bucket_versioning" "site" {
  bucket = aws_s3_bucket.site.id
  versioning_configuration { status = "Enabled" }
}
resource "aws_s3_bucket_website_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  index_document { suffix = "index.html" }
}
resource "aws_s3_bucket_cors_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["*"]
  }
}
resource "aws_s3_bucket_server_side_encryption_configuration" "site" {
  bucket = aws_s3_bucket.site.id
  rule {
    apply_server_side_encryption_by_default { sse_algorithm = "AES256" }
  }
}
resource "aws_s3_object" "page" {
  bucket  = aws_s3_bucket_versioning.site.bucket
  key     = "index.html"
  content = "hello"
}
"""


@pytest.mark.long
def test_apply_and_destroy(home, s3, tmp_path):
    # A local mirror is the only provider source, so OpenTofu contacts no registry.
    (tmp_path / "tofurc").write_text(f"""
provider_installation {{
  filesystem_mirror {{ path = "{CONDA.resolve()}/plugins" }}
}}
""")
    (tmp_path / "main.tf").write_text(f"""
terraform {{
  required_providers {{
    aws = {{ source = "registry.terraform.io/hashicorp/aws" }}
  }}
}}
provider "aws" {{
  region                      = "{home.ready["region"]}"
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
  endpoints {{
    s3        = "{home.url}"
    s3control = "http://localhost:{home.port}"
  }}
}}
{RESOURCES}""")
    environment = {
        "HOME": str(tmp_path), "TF_CLI_CONFIG_FILE": str(tmp_path / "tofurc"), "CHECKPOINT_DISABLE": "1",
        "AWS_ACCESS_KEY_ID": home.ready["access_key"], "AWS_SECRET_ACCESS_KEY": home.ready["secret_key"],
        "AWS_ENDPOINT_URL": home.url, "AWS_EC2_METADATA_DISABLED": "true",
    }

    def tofu(*args):
        command = [conda_program("tofu"), *args, "-no-color", "-input=false"]
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
        assert result.returncode == 0, result.stdout + result.stderr

    tofu("init")
    tofu("apply", "-auto-approve")
    assert s3.get_object(Bucket="site", Key="index.html")["Body"].read() == b"hello"
    tofu("plan", "-detailed-exitcode")
    tofu("destroy", "-auto-approve")
    assert s3.list_buckets()["Buckets"] == []
