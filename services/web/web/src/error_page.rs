//! Error pages in the form of S3's website endpoint: HTML for people, and headers with the same
//! information for programs.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/CustomErrorDocSupport.html>

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, StatusCode};
use object_http::response::{self, Chunk, Response, ResponseBody};
use s3_wire::error::S3Error;
use std::fmt::Write;

/// The page for `error`; `document_error` is the reason why the website's own error document could
/// not be served.
pub(crate) fn error_page(
    error: &S3Error,
    document_error: Option<&S3Error>,
    request_id: &str,
    method: &Method,
) -> Response {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let html = html(status, error, document_error, request_id);
    let length = html.len();
    let mut response = response::empty(status);
    if *method == Method::HEAD {
        response::set(&mut response, "content-length", &length.to_string());
    } else {
        *response.body_mut() = ResponseBody::of(Chunk::Bytes(html.into()));
    }
    let html = HeaderValue::from_static("text/html; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, html);
    response::set(&mut response, "x-amz-error-code", error.code.as_str());
    response::set(&mut response, "x-amz-error-message", &error.message);
    for (name, value) in &error.headers {
        response::set(&mut response, name, value);
    }
    response
}

fn html(
    status: StatusCode,
    error: &S3Error,
    document_error: Option<&S3Error>,
    request_id: &str,
) -> String {
    let reason = status.canonical_reason().unwrap_or_default();
    let title = format!("{} {reason}", status.as_u16());
    let mut html =
        format!("<html>\n<head><title>{title}</title></head>\n<body>\n<h1>{title}</h1>\n<ul>\n");
    list(&mut html, error);
    item(&mut html, "RequestId", request_id);
    html.push_str("</ul>\n");
    if let Some(document_error) = document_error {
        html.push_str("<h3>An Error Occurred While Attempting to Retrieve a Custom Error Document</h3>\n<ul>\n");
        list(&mut html, document_error);
        html.push_str("</ul>\n");
    }
    html.push_str("<hr/>\n</body>\n</html>\n");
    html
}

fn list(html: &mut String, error: &S3Error) {
    item(html, "Code", error.code.as_str());
    item(html, "Message", &error.message);
    for (name, value) in &error.extra {
        item(html, name, value);
    }
}

fn item(html: &mut String, name: &str, value: &str) {
    let _ = writeln!(html, "<li>{name}: {}</li>", escaped(value)); // writing to a String cannot fail
}

/// Escapes text for HTML, so that nothing from the request becomes markup (XSS).
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use s3_wire::error::ErrorCode;

    #[test]
    fn request_data_is_html_escaped() {
        let error = S3Error::new(ErrorCode::NoSuchKey).and("Key", "<script>alert('&\")</script>");
        let page = html(StatusCode::NOT_FOUND, &error, Some(&error), "R");
        assert!(!page.contains("<script"), "{page}");
        assert!(page.contains("<title>404 Not Found</title>"), "{page}");
        assert!(
            page.contains("<li>Key: &lt;script&gt;alert(&#39;&amp;&quot;)&lt;/script&gt;</li>"),
            "{page}"
        );
    }
}
