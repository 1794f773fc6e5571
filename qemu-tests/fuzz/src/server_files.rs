//! The uploaded archives of servers, and their records, which backups and other nodes supply.
#![allow(clippy::unwrap_used, reason = "a panic is how a target fails")]

use servers::Server;
use std::io::Write;

/// The first byte selects an archive, a document in an archive, or a record.
pub(crate) fn run(bytes: &[u8]) -> bool {
    match bytes {
        [0, archive @ ..] => is_recognised(archive),
        [1, text @ ..] => is_recognised(&archive(&["manifest.json"], text)),
        [2, text @ ..] => is_recognised(&archive(&["oci-layout", "index.json"], text)),
        [3, record @ ..] => {
            let Ok(server) = serde_json::from_slice::<Server>(record) else {
                return false;
            };
            let stored = serde_json::to_vec(&server).unwrap();
            let loaded: Server = serde_json::from_slice(&stored).unwrap();
            assert_eq!(serde_json::to_vec(&loaded).unwrap(), stored);
            true
        }
        _ => false,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut server = Server::without_data("app", 1, 1);
    server.listen.push("[::1]:53:5353/udp".parse().unwrap());
    let parts = [
        archive(&["compose.yaml", &"long/".repeat(30)], b""),
        br#"[{"RepoTags":["app:1"],"Config":"c.json","Layers":["l.tar"]}]"#.into(),
        br#"{"manifests":[{"annotations":{"io.containerd.image.name":"app:1"}}]}"#.into(),
        serde_json::to_vec(&server).unwrap(),
    ];
    Vec::from_iter(
        (0..)
            .zip(parts)
            .map(|(kind, part)| [vec![kind], part].concat()),
    )
}

/// Whether the archive is an image or a Compose project.
fn is_recognised(archive: &[u8]) -> bool {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(archive).unwrap();
    let contents = unpacker::Contents::of(file);
    let names = &contents.image_names;
    assert!(!names.iter().flatten().any(String::is_empty));
    contents.compose_file().is_some() || names.is_some()
}

fn archive(names: &[&str], content: &[u8]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for name in names {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content).unwrap();
    }
    archive.into_inner().unwrap()
}
