//! A function's connection to its bucket: S3 without a signature, where `/` is the bucket.

use crate::Result;
use crate::catalog::Function;
use crate::store::{Body, Store};
use http::header::CONNECTION;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use stored_functions::Access;
use tokio::net::UnixStream;

const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// This header names a bucket, so it could reach outside the function's own bucket.
const COPY_SOURCE: &str = "x-amz-copy-source";

/// Returns when the connection has ended.
pub(crate) async fn serve(store: &Store, function: &Function, stream: UnixStream) {
    let service = service_fn(|mut request| async move {
        let text = |status, text: String| {
            Response::builder()
                .status(status)
                .body(Body::Left(text.into()))
        };
        if let Some(why) = denial_reason(function.manifest.access, &request) {
            while let Some(Ok(_)) = Request::<Incoming>::frame(&mut request).await {}
            return text(StatusCode::FORBIDDEN, why.into());
        }
        forward(store, function, request)
            .await
            .or_else(|why| text(StatusCode::BAD_GATEWAY, why.to_string()))
    });
    let mut http = http1::Builder::new();
    let _ = http
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn denial_reason(access: Access, request: &Request<Incoming>) -> Option<&'static str> {
    let query = s3_wire::query::decode(request.uri().query().unwrap_or_default(), false);
    if !request.uri().path().starts_with('/') {
        Some("the path must be /KEY")
    } else if access != Access::Write && ![Method::GET, Method::HEAD].contains(request.method()) {
        Some("this function has read-only access: deploy it with --write")
    } else if request.headers().contains_key(COPY_SOURCE)
        || query.is_ok_and(|query| query.to_ascii_lowercase().contains(COPY_SOURCE))
    {
        Some("functions cannot copy objects: use GET and PUT")
    } else {
        None
    }
}

async fn forward(
    store: &Store,
    function: &Function,
    mut request: Request<Incoming>,
) -> Result<Response<Body>> {
    let (bucket, uri) = (&function.grant.bucket, request.uri());
    let query = uri.query().unwrap_or_default();
    *request.uri_mut() = format!("/{bucket}{}?{query}", uri.path()).parse()?;
    for name in [
        "authorization",
        "connection",
        "x-amz-date",
        "x-amz-content-sha256",
    ] {
        request.headers_mut().remove(name);
    }
    let request = request.map(Body::Right);
    let mut response = store.send(&function.grant, request).await?;
    response.headers_mut().remove(CONNECTION);
    Ok(response.map(Body::Right))
}
