//! The fuzz target for segments. See [`crate::fuzzing`] for the properties that it checks.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use arbitrary::{Result, Unstructured};

use super::frame::{self, Claim, FrameHeader, records};
use super::frame_builder::FrameBuilder;
use crate::config::LogEngine;
use crate::entry::Entry;
use crate::fuzzing::{PER_BYTE, bounded};
use crate::log::open::check;
use crate::log::record::{self, Meta};
use crate::log::{files, inspect, samples};

/// The maximum segment size in bytes. The log reads segments in 1 MiB blocks.
const MOST: usize = 256 << 10;
/// The fixed memory cost in bytes of reading any log. Most of it is the read buffer.
const LOOK: usize = 4 << 20;

/// Checks a single-segment log. Its frames are intact and correctly chained, unless the input dictates otherwise.
pub fn segment_logs(bytes: &[u8]) {
    let _ = (frame::decode(bytes), Claim::of(bytes), records(bytes).count());
    let mut segment = Vec::new();
    // If the input runs out, use the frames generated so far.
    let _ = frames(&mut Unstructured::new(bytes), &mut segment);
    segment.resize(segment.len().next_multiple_of(4096) + 4096, 0);

    let dir = tempfile::tempdir().unwrap();
    let log_dir = dir.path().join(files::LOG_DIR);
    std::fs::create_dir(&log_dir).unwrap();
    std::fs::write(log_dir.join("00000001.seg"), &segment).unwrap();
    let most = PER_BYTE * segment.len() + LOOK;
    let _ = bounded(most, || inspect(dir.path(), 0, 1000));
    let Ok(found) = bounded(most, || check(dir.path())) else { return };
    // A log that passes the check must be possible to open and write to.
    let mut log = samples::open(LogEngine::Segment, dir.path()).unwrap();
    assert_eq!(format!("{:?}", log.state), format!("{found:?}"));
    let entries = log.reader.entries(found.first_index, u64::MAX, u64::MAX).unwrap();
    assert_eq!(entries.len() as u64, found.last_index + 1 - found.first_index);
    if let (Some(next), Some(term)) = (found.last_index.checked_add(2), found.hard_state.term.checked_add(1)) {
        let _ = log.writer.write(&[
            samples::hard_state(term, 1, found.hard_state.commit),
            samples::range(next - 1, next - 1, term, 9),
        ]);
    }
}

/// Returns a number close to `number`, or occasionally an arbitrary one.
fn near(input: &mut Unstructured<'_>, number: u64) -> Result<u64> {
    match input.int_in_range(0..=15u8)? {
        15 => input.arbitrary(),
        far => Ok(number.saturating_add(far.into()).saturating_sub(5)),
    }
}

fn frames(input: &mut Unstructured<'_>, segment: &mut Vec<u8>) -> Result<()> {
    let new = samples::founding(1);
    let mut frame = FrameBuilder::default();
    let mut header = FrameHeader {
        generation: 1,
        first_of_segment: true,
        number: 1,
        directory: new.identity.directory.0 as u64,
        term: 1,
        commit: 1,
        first: 2,
        prev_term: 1,
        last: 1,
        oldest: 1,
        ..FrameHeader::default()
    };
    while segment.len() < MOST {
        frame.begin();
        if header.first_of_segment {
            frame.small(Meta::Identity, &record::encode_identity(&new.identity)).unwrap();
            frame.small(Meta::Cluster, &record::encode_cluster(&new.cluster)).unwrap();
            frame.small(Meta::Snapshot, &record::encode_snapshot(new.snapshot.as_ref().unwrap())).unwrap();
        }
        for _ in 0..input.int_in_range(0..=3u8)? {
            put_record(input, &mut frame, &mut header)?;
        }
        let mut said = header;
        if input.ratio(1, 4u8)? {
            change(input, &mut said)?;
        }
        let sealed = frame.seal(&said, segment.len() as u64).unwrap();
        let end = segment.len() + sealed.len as usize;
        segment.extend(sealed.parts.concat());
        segment.truncate(end);
        header = FrameHeader { before: sealed.crc, number: header.number + 1, first_of_segment: false, ..header };
        if input.is_empty() {
            return Ok(());
        }
    }
    Ok(())
}

/// Adds one record and updates the frame header to match.
fn put_record(input: &mut Unstructured<'_>, frame: &mut FrameBuilder, header: &mut FrameHeader) -> Result<()> {
    match input.int_in_range(0..=7u8)? {
        0 => {
            let meta = *input.choose(&Meta::ALL)?;
            let body = input.arbitrary::<&[u8]>()?;
            frame.small(meta, &record::seal_bytes(&meta.key(), body)).unwrap();
        }
        1 => {
            let next = near(input, header.last)?;
            frame.clear(next).unwrap();
            (header.first, header.last) = (next, next.saturating_sub(1));
        }
        2 => {
            let from = near(input, header.last)?;
            frame.cut(from).unwrap();
            header.last = from.saturating_sub(1);
        }
        3 => header.commit = near(input, header.commit)?,
        4 => header.term = near(input, header.term)?,
        _ => {
            let from = if input.ratio(7, 8u8)? { header.last.saturating_add(1) } else { near(input, header.last)? };
            let to = from.saturating_add(input.int_in_range(0..=4)?);
            let (term, data, context) =
                (near(input, header.term)?, input.arbitrary::<&[u8]>()?, input.arbitrary::<&[u8]>()?);
            let entry =
                |index| Entry { index, term, data: data.to_vec().into(), context: context.into(), entry_type: 0 };
            frame.entries(from..to, |fault| fault, |index, out| out.entry(&entry(index))).unwrap();
            header.last = to.saturating_sub(1);
        }
    }
    Ok(())
}

fn change(input: &mut Unstructured<'_>, header: &mut FrameHeader) -> Result<()> {
    let long = [
        &mut header.number,
        &mut header.directory,
        &mut header.term,
        &mut header.vote,
        &mut header.commit,
        &mut header.first,
        &mut header.prev_term,
        &mut header.last,
    ];
    match input.int_in_range(0..=11usize)? {
        at @ 0..=7 => *long[at] = near(input, *long[at])?,
        8 => header.generation = near(input, header.generation.into())? as u32,
        9 => header.oldest = near(input, header.oldest.into())? as u32,
        10 => header.previous = near(input, header.previous.into())? as u32,
        _ => header.first_of_segment = !header.first_of_segment,
    }
    Ok(())
}
