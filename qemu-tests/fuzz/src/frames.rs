//! Several datagrams in one input, each prefixed with its length (two bytes, little-endian).

/// The datagrams; a truncated remainder counts as one too.
pub(crate) fn split_frames(bytes: &[u8]) -> Vec<&[u8]> {
    let mut datagrams = Vec::new();
    let mut rest = bytes;
    while let Some((length, after)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes(*length)).min(after.len());
        let (datagram, tail) = after.split_at(length);
        datagrams.push(datagram);
        rest = tail;
    }
    datagrams
}

/// Encodes one datagram in the format that [`split_frames`] reads.
pub(crate) fn frame(datagram: &[u8]) -> Vec<u8> {
    let length = u16::try_from(datagram.len()).unwrap_or(u16::MAX);
    [&length.to_le_bytes(), datagram].concat()
}
