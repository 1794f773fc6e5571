//! Both ends of the connections to a node's S3 endpoint through a tunnel.

use super::{open, spawn};
use ssh_tunnel::{Stream, Target};
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::OnceLock;

/// Forwards a loopback port until this process exits, and returns its URL. A request still needs a
/// signature.
pub(crate) fn forward_s3() -> io::Result<String> {
    static URL: OnceLock<String> = OnceLock::new();
    if let Some(url) = URL.get() {
        return Ok(url.clone());
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            spawn(move || relay(&open(&Target::S3)?, &socket));
        }
    });
    Ok(URL.get_or_init(|| format!("http://{address}")).clone())
}

/// The node's end.
pub fn serve_s3(stream: &Stream, url: &str) -> io::Result<()> {
    relay(
        stream,
        &TcpStream::connect(url.trim_start_matches("http://"))?,
    )
}

fn relay(mut stream: &Stream, mut socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    std::thread::scope(|threads| {
        std::thread::Builder::new().spawn_scoped(threads, move || {
            let _ = io::copy(&mut socket, &mut stream);
            stream.close();
        })?;
        let _ = io::copy(&mut stream, &mut socket);
        // After an early response, the other thread still reads what has arrived.
        let _ = socket.shutdown(Shutdown::Both);
        Ok(())
    })
}
