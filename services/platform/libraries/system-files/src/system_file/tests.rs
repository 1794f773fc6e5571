#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]
use super::*;
use crate::testing::{KERNEL_AT, image, key, sign, signed_system, system, system_of_0_2};
use proptest::prelude::*;

const INITRAMFS_AT: usize = 0x400;

#[test]
fn any_damaged_or_missing_byte_is_refused() {
    let file = system(1, b"program");
    assert_eq!(verify(&file, &[]), Ok(()));
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert!(verify(&damaged, &[]).is_err(), "byte {at}");
        assert!(verify(&file[..at], &[]).is_err(), "length {at}");
    }
}

#[test]
fn changed_file_with_a_new_digest_loses_its_signature() {
    let file = signed_system(1);
    assert_eq!(verify(&file, &[]), Ok(()));
    assert_eq!(
        file.len(),
        image(1, b"program").len() + SIGNED_TRAILER_BYTES
    );
    assert_eq!(describe(&file).unwrap().version, env!("CARGO_PKG_VERSION"));
    let body = &file[..file.len() - TRAILER_BYTES];
    let is_signed = |mut body: Vec<u8>, program: &[u8]| {
        append_trailer(&mut body, program);
        verify(&body, &[]).is_ok() && describe(&body).is_some()
    };
    assert!(is_signed(body.into(), b"program"));
    assert!(!is_signed(body.into(), b"another program"));
    for at in (0..body.len()).step_by(7) {
        let mut changed = body.to_vec();
        changed[at] ^= 1;
        assert!(!is_signed(changed, b"program"), "byte {at}");
    }
}

#[test]
fn image_is_parsed_only_after_its_signature_is_verified() {
    // The PE parser rejects this image, so any other error shows that the parser has not run.
    let image = b"not a PE file".to_vec();
    let signed = |signer, claimed| {
        let (mut file, key) = (image.clone(), key(claimed));
        let sign = |message: &[u8]| {
            Ok::<_, ()>(Signature {
                key,
                ..sign(signer, message)
            })
        };
        append_signed_trailer(&mut file, b"program", sign).unwrap();
        file
    };
    for (file, expected) in [
        (signed(2, 1), "its signature is invalid"),
        (signed(2, 2), "is signed with the key"),
        (
            [&image[..], PROGRAM_MARK, &[0; 32]].concat(),
            "is not signed",
        ),
        (signed(1, 1), "was not created by"),
    ] {
        let error = verify(&file, &[key(1)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(verify(&signed_system(1), &[key(1)]), Ok(()));
}

#[test]
fn file_ends_as_release_0_2_expects() {
    let (old, new) = (system_of_0_2(b"program"), system(1, b"program"));
    assert!(new.ends_with(&old[old.len() - 48..]));
    assert!(signed_system(1).ends_with(&old[old.len() - 48..]));
    assert!(has_digest(&new) && !has_digest(&old));
}

#[test]
fn kernel_and_program_of_release_0_2_are_verified() {
    assert_eq!(
        verify(&system_of_0_2(&vec![7; LZ4_BLOCK_BYTES]), &[]),
        Ok(())
    );
    let file = system_of_0_2(b"a program");
    assert_eq!(verify(&file, &[]), Ok(()));
    let program = file.windows(9).position(|one| one == b"a program").unwrap();
    for (places, part) in [
        (KERNEL_AT..INITRAMFS_AT, "kernel"),
        (program..program + 9, "program"),
    ] {
        for at in places {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(
                verify(&damaged, &[])
                    .unwrap_err()
                    .to_string()
                    .contains(part),
                "byte {at}"
            );
        }
    }
}

proptest! {
    #[test]
    fn malformed_file_of_release_0_2_causes_no_panic(at in 0_usize..0x630, byte: u8) {
        let mut file = system_of_0_2(b"program");
        file[at] = byte;
        let _ = verify(&file, &[]);
    }

    #[test]
    fn other_files_are_refused(bytes: Vec<u8>) {
        prop_assert!(verify(&bytes, &[]).is_err());
    }
}
