//! Small systems and signing keys for tests.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use crate::signature::{NAMESPACE, Signature};
use crate::system_file::{LZ4_BLOCK_BYTES, LZ4_LEGACY, append_signed_trailer, append_trailer};
use crc_fast::CrcAlgorithm;
use protocol::systems::SigningKey;
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};

pub(crate) const KERNEL_AT: usize = 0x200;

fn kernel(seed: u8) -> Vec<u8> {
    let content = [seed; 0x1FC];
    let crc = crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, &content) as u32;
    [&content[..], &(!crc).to_le_bytes()].concat()
}

fn initramfs(program: &[u8]) -> Vec<u8> {
    let header = format!("070701{:048}{:08x}{:048}init\0\0", 0, program.len(), 0);
    let archive = [header.as_bytes(), program, b"further files"].concat();
    let mut frame = LZ4_LEGACY.to_le_bytes().to_vec();
    for block in archive.chunks(LZ4_BLOCK_BYTES) {
        let block = lz4::block::compress(block, None, false).unwrap();
        frame.extend((block.len() as u32).to_le_bytes().iter().chain(&block));
    }
    frame
}

/// A PE file with a kernel and an initramfs.
pub fn image(kernel_seed: u8, program: &[u8]) -> Vec<u8> {
    let mut image = vec![0; KERNEL_AT];
    image[..2].copy_from_slice(b"MZ");
    image[0x3C] = 0x40; // the offset of the headers
    image[0x40..0x47].copy_from_slice(b"PE\0\0\x64\x86\x02");
    image[0x54] = 0xF0; // the length of the optional header
    image[0x58..0x5A].copy_from_slice(&[0x0B, 0x02]);
    image[0x58 + 108] = 16; // data directories
    let sections = [
        (0x148, b".linux\0\0", kernel(kernel_seed)),
        (0x170, b".initrd\0", initramfs(program)),
    ];
    for (at, name, content) in sections {
        let (start, padded) = (image.len(), content.len().next_multiple_of(0x200));
        let fields = [content.len(), start, padded, start].map(|n| (n as u32).to_le_bytes());
        image[at..at + 8].copy_from_slice(name);
        image[at + 8..at + 24].copy_from_slice(fields.as_flattened());
        image.extend(content);
        image.resize(start + padded, 0);
    }
    image
}

/// A system of this release.
pub fn system(kernel_seed: u8, program: &[u8]) -> Vec<u8> {
    let mut image = image(kernel_seed, program);
    append_trailer(&mut image, program);
    image
}

/// A system that the key with this seed has signed.
pub fn signed_system(key_seed: u8) -> Vec<u8> {
    let mut image = image(1, b"program");
    let sign = |message: &[u8]| Ok::<_, ()>(sign(key_seed, message));
    append_signed_trailer(&mut image, b"program", sign).unwrap();
    image
}

/// A system without a digest.
pub fn system_of_0_2(program: &[u8]) -> Vec<u8> {
    let hash = blake3::hash(program);
    [
        &image(1, program),
        &b"trousseau system"[..],
        hash.as_bytes(),
    ]
    .concat()
}

pub(crate) fn sign_for(namespace: &str, seed: u8, message: &[u8]) -> Signature {
    let key = PrivateKey::from(Ed25519Keypair::from_seed(&[seed; 32]));
    let signature = key.sign(namespace, HashAlg::Sha512, message).unwrap();
    Signature::from_pem(signature.to_pem(LineEnding::LF).unwrap().as_bytes()).unwrap()
}

pub(crate) fn sign(seed: u8, message: &[u8]) -> Signature {
    sign_for(NAMESPACE, seed, message)
}

/// The public key with this seed.
pub fn key(seed: u8) -> SigningKey {
    sign(seed, b"").key
}
