//! The engine's access to the operating system: threads, large files, descriptors and random numbers.

pub mod descriptors;
pub(crate) mod direct_file;
#[cfg(test)]
pub(crate) mod faults;
pub(crate) mod locks;
pub(crate) mod log_syncs;
pub(crate) mod open_files;
pub(crate) mod paths;
pub(crate) mod private;
pub mod random;
pub(crate) mod removal;
pub mod runtime;
pub mod space;
pub(crate) mod threads;
