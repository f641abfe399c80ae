//! The difference between two versions of a page.
//!
//! It is a series of steps that fill the new page from its start. Each has literal bytes, and then copies bytes from the
//! old page, at the same offset or at a slightly shifted one.

use super::page::{PAGE_BYTES, Page};

const STEP_BYTES: usize = 5;
/// A copy saves more than its step costs, so only the last step makes a difference larger than the page.
const MIN_COPY_BYTES: usize = 8;
pub(super) const MAX_BYTES: usize = PAGE_BYTES + STEP_BYTES;

/// Inserting or deleting a cell moves the following cell pointers by two bytes.
const SHIFTS: [i8; 3] = [0, -2, 2];
/// The distance between the offsets at which the encoder looks for a copy.
const STRIDE_BYTES: usize = 4;

pub(super) fn encode(old: &Page, new: &Page, out: &mut Vec<u8>) {
    let mut step = |literal: &[u8], copied: usize, shift: i8| {
        out.extend((literal.len() as u16).to_le_bytes());
        out.extend(literal);
        out.extend((copied as u16).to_le_bytes());
        out.extend(shift.to_le_bytes());
    };
    let (mut done, mut offset) = (0, 0);
    while offset < PAGE_BYTES {
        match SHIFTS.iter().find_map(|&shift| Some((copy_length(old, new, offset, shift)?, shift))) {
            Some((copied, shift)) => {
                step(new.get(done..offset).unwrap_or_default(), copied, shift);
                offset += copied;
                done = offset;
            }
            None => offset += STRIDE_BYTES,
        }
    }
    if done < PAGE_BYTES {
        step(new.get(done..).unwrap_or_default(), 0, 0);
    }
}

#[inline]
fn copy_length(old: &Page, new: &Page, offset: usize, shift: i8) -> Option<usize> {
    let (old, new) = (old.get(offset.checked_add_signed(shift.into())?..)?, new.get(offset..)?);
    if old.first_chunk::<MIN_COPY_BYTES>()? != new.first_chunk()? {
        return None;
    }
    let blocks = old.as_chunks::<32>().0.iter().zip(new.as_chunks::<32>().0);
    let equal = 32 * blocks.take_while(|(a, b)| a == b).count();
    Some(equal + old.get(equal..)?.iter().zip(new.get(equal..)?).take_while(|(a, b)| a == b).count())
}

/// Consumes one difference from `input`. Returns `None` if it is malformed.
pub(super) fn decode(old: &Page, input: &mut &[u8], new: &mut Page) -> Option<()> {
    let mut offset = 0;
    while offset < PAGE_BYTES {
        let length = u16::from_le_bytes(take(input)?).into();
        new.get_mut(offset..offset + length)?.copy_from_slice(input.split_off(..length)?);
        offset += length;
        let length = usize::from(u16::from_le_bytes(take(input)?));
        let source = offset.checked_add_signed(i8::from_le_bytes(take(input)?).into())?;
        new.get_mut(offset..offset + length)?.copy_from_slice(old.get(source..source + length)?);
        offset += length;
    }
    Some(())
}

/// Consumes a fixed number of bytes.
pub(super) fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}
