//! A function that answers HTTP requests.

use function_kit::{Bucket, Request, Response, Result};

fn main() -> Result<()> {
    function_kit::serve(answer)
}

async fn answer(request: Request, _bucket: &Bucket) -> Result<Response> {
    eprintln!("{} {}", request.method(), request.uri()); // for `trousseau function logs`
    Ok(Response::new("Hello!\n".into()))
}
