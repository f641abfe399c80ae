//! Sizes the buffers that reads of a segment fill.

static ZEROS: [u8; 4096] = [0; 4096];

/// Like `Vec::resize` with zeros. In a development build, that writes one byte at a time, which takes longer than
/// reading and checking the block.
pub(super) fn resize(buffer: &mut Vec<u8>, len: u64) {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    buffer.reserve(len.saturating_sub(buffer.len()));

    while buffer.len() < len {
        let missing = len.saturating_sub(buffer.len());
        buffer.extend_from_slice(ZEROS.get(..missing).unwrap_or(&ZEROS));
    }
    buffer.truncate(len);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_that_of_vec_resize() {
        let lengths = [0, 1, 4095, 4096, 4097, 8192, 10_000];
        for before in lengths {
            for after in lengths {
                let mut expected = vec![7; before];
                let mut buffer = expected.clone();

                expected.resize(after, 0);
                resize(&mut buffer, after as u64);

                assert_eq!(buffer, expected, "from {before} to {after}");
            }
        }
    }
}
