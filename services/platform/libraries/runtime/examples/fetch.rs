//! A service that reads one public object from its node's S3 endpoint and logs the response. Its
//! manifest has a `bus` grant, an `s3` dial, and the setting `object = "BUCKET/KEY"`.

use runtime::Given;
use std::error::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn main() -> Result<(), Box<dyn Error>> {
    let mut given = Given::receive()?;
    let (bus, object) = (given.channel("bus")?, given.setting("object")?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let mut s3 = TcpStream::from_std(bus.dial("s3", "node").await?.into())?;
        let request = format!("GET /{object} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        s3.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        s3.read_to_string(&mut answer).await?;
        s3.shutdown().await?; // closing is not enough, because the bus holds a duplicate
        runtime::info!("{answer:?}");
        supervisor.ready("")?;
        Ok(runtime::supervise(&supervisor, || true).await?)
    })
}
