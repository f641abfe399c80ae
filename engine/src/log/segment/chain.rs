//! Finds and orders the live segments of the log by following their links back from the newest one.
//!
//! ```text
//!   free      live: oldest ... newest            free: written again elsewhere at open
//!   [ 3 ]     [ 5 ] <- [ 6 ] <- [ 8 ]            [ 7 ]
//!                 previous   previous
//! ```
//! Generations increase along the chain. Each segment records its predecessor, and each frame records the oldest
//! segment that is still needed. File names, sizes and timestamps carry no meaning.

use crate::error::Result;
use crate::log::files::{corrupt, mixed_logs};

use super::frame::{Claim, FrameHeader};
use super::segment_file::SegmentFile;
use super::walk::{Walk, fault, first_claim};

/// One live segment.
#[derive(Debug)]
pub(crate) struct Link {
    pub file: SegmentFile,
    /// Header of its first frame.
    pub first: FrameHeader,
}

/// The end of the intact frames in a segment.
#[derive(Clone, Debug)]
pub(crate) struct End {
    pub last: FrameHeader,
    pub crc: u32,
    /// The offset just past the last intact frame.
    pub offset: u64,
    /// The reason why no frame follows.
    pub why: String,
}

#[derive(Debug)]
pub(crate) struct Chain {
    /// Oldest first; never empty.
    pub links: Vec<Link>,
    /// All other segments.
    pub free: Vec<SegmentFile>,
}

/// Calls `visit` for each frame of a segment, stopping at the first one that does not follow from its predecessor.
/// If the segment has no valid frame at all, the inner error says why.
pub(crate) fn frames(
    file: &SegmentFile,
    mut visit: impl FnMut(&super::frame::Frame<'_>, u64) -> Result<()>,
) -> Result<Result<End, String>> {
    let mut walk = Walk::new(file);
    let mut end: Option<End> = None;
    loop {
        let offset = end.as_ref().map_or(0, |end| end.offset);
        let why = match walk.frame(offset)? {
            Err(why) => why,
            Ok(frame) => {
                let continues = match &end {
                    None => frame.header.first_of_segment,
                    Some(end) => {
                        !frame.header.first_of_segment
                            && frame.header.generation == end.last.generation
                            && frame.header.directory == end.last.directory
                            && frame.header.previous == end.last.previous
                            && Some(frame.header.number) == end.last.number.checked_add(1)
                            && frame.header.before == end.crc
                    }
                };
                if continues {
                    visit(&frame, offset)?;
                    let len = (super::frame::HEADER as u64).saturating_add(frame.body.len() as u64);
                    end = Some(End {
                        last: frame.header,
                        crc: frame.crc,
                        offset: offset.saturating_add(len),
                        why: String::new(),
                    });
                    continue;
                }
                "a frame does not follow from the previous one".into()
            }
        };
        return Ok(end.map(|end| End { why: why.clone(), ..end }).ok_or(why));
    }
}

/// Returns the header of a segment's first frame, if that frame is intact.
pub(super) fn head(file: &SegmentFile) -> Result<Option<FrameHeader>> {
    let mut walk = Walk::new(file);
    Ok(walk.frame(0)?.ok().map(|frame| frame.header).filter(|header| header.first_of_segment))
}

impl Chain {
    /// Finds the live segments among all files. The segments that it returns are linked, but the
    /// frames in them have not been checked.
    pub(crate) fn find(log_dir: &std::path::Path, files: Vec<SegmentFile>) -> Result<Self> {
        let mut free: Vec<(Option<Claim>, SegmentFile)> = Vec::new();
        for file in files {
            let claim = first_claim(&file)?;
            free.push((claim, file));
        }
        free.sort_by_key(|(claim, _)| claim.map_or(0, |claim| claim.generation));
        let newest = take(&mut free, |_| true)?
            .ok_or_else(|| corrupt(log_dir, "none of its segments begins with an intact frame"))?;
        reject_other_logs(log_dir, &newest, &free)?;
        let end = match frames(&newest.file, |_, _| Ok(()))? {
            Ok(end) => end,
            Err(why) => return Err(fault(&newest.file, 0, why)),
        };
        let oldest = end.last.oldest;
        let mut links = vec![newest];
        while let Some((generation, previous)) =
            links.last().map(|l| (l.first.generation, l.first.previous)).filter(|(g, _)| *g != oldest)
        {
            if previous < oldest {
                return Err(corrupt(
                    log_dir,
                    format_args!("segment {oldest} is needed, but segment {generation} follows segment {previous}"),
                ));
            }
            let link = take(&mut free, |claim| claim.generation == previous)?.ok_or_else(|| {
                corrupt(log_dir, format_args!("segment {previous} of the log is missing, or its beginning is damaged"))
            })?;
            links.push(link);
        }
        links.reverse();
        Ok(Chain { links, free: free.into_iter().map(|(_, file)| file).collect() })
    }
}

/// Fails if a segment belongs to another log than `newest`. Generations cannot tell which log the operator meant, and
/// the other log's segments would be overwritten as free ones.
fn reject_other_logs(log_dir: &std::path::Path, newest: &Link, others: &[(Option<Claim>, SegmentFile)]) -> Result<()> {
    for (claim, file) in others {
        // A claim is not validated, so it may merely be damaged.
        if claim.is_some_and(|claim| claim.directory != newest.first.directory) && head(file)?.is_some() {
            let [one, other] = [&newest.file, file].map(|file| file.path().file_name().unwrap_or_default().display());
            return Err(mixed_logs(log_dir, format_args!("{one} and {other}")));
        }
    }
    Ok(())
}

/// Removes and returns the segment with the highest generation that matches `wanted` and starts with an intact
/// frame.
fn take(free: &mut Vec<(Option<Claim>, SegmentFile)>, wanted: impl Fn(&Claim) -> bool) -> Result<Option<Link>> {
    for n in (0..free.len()).rev() {
        let Some((Some(claim), file)) = free.get(n) else { continue };
        if !wanted(claim) {
            continue;
        }
        if let Some(first) = head(file)? {
            let (_, file) = free.remove(n);
            return Ok(Some(Link { file, first }));
        }
    }
    Ok(None)
}
