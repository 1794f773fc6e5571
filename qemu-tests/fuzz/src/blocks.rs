//! Fuzzes the block-store's on-disk formats: block footers, pack heads, record headers.

use block_store::fuzz;

/// The first byte selects one of the three formats. The checksums are fixed up, because no mutation
/// would produce valid ones.
pub(crate) fn run(bytes: &[u8]) -> bool {
    match bytes {
        [0, footer @ ..] => fuzz::footer(footer),
        [1, head @ ..] => fuzz::head(head),
        [2, header @ ..] => fuzz::header(header),
        _ => false,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let bodies = [fuzz::FOOTER_SEED, fuzz::HEAD_SEED, fuzz::HEADER_SEED];
    let numbered = (0_u8..).zip(bodies);
    numbered
        .map(|(kind, body)| [&[kind][..], body].concat())
        .collect()
}
