//! The single-threaded runtime. It runs the drivers and networking of all nodes and clients that share it (rule F1,
//! one driver), and never waits for a disk.

use std::future::Future;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::watch;

use super::locks::lock;
use super::threads;
use crate::error::{Error, ErrorCode, Result};

struct Inner {
    handle: tokio::runtime::Handle,
    stop: watch::Sender<bool>,
    /// The thread, and a channel that closes when it ends. Unlike a join, waiting for that can time out.
    thread: Mutex<(Option<JoinHandle<()>>, Receiver<()>)>,
}

/// A handle to a runtime. Its thread ends with `shutdown`, or when the last handle is dropped.
#[derive(Clone)]
pub struct Runtime(Arc<Inner>);

impl Runtime {
    pub fn new() -> Result<Self> {
        let failed =
            |e: std::io::Error| Error::not_done(ErrorCode::Internal, format!("cannot start the network thread: {e}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let handle = runtime.handle().clone();
        let ((stop, mut stopped), (running, ended)) = (watch::channel(false), channel());
        let thread = threads::spawn("raftify-net", move || {
            let _ = runtime.block_on(stopped.wait_for(|stop| *stop));
            runtime.shutdown_background();
            drop(running);
        });
        Ok(Runtime(Arc::new(Inner { handle, stop, thread: Mutex::new((Some(thread.map_err(failed)?), ended)) })))
    }

    /// Runs the task on the runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        if *self.0.stop.borrow() {
            return Err(Error::not_done(ErrorCode::Closed, "the runtime has been shut down"));
        }
        self.0.handle.spawn(task);
        Ok(())
    }

    /// Stops the runtime, dropping every task at its current await point. Waits up to `timeout`, and returns whether
    /// its thread has exited.
    pub fn shutdown(&self, timeout: Duration) -> bool {
        self.0.stop.send_replace(true);
        let (thread, ended) = &mut *lock(&self.0.thread);
        let has_ended = ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected);
        let _ = thread.take_if(|_| has_ended).map(JoinHandle::join);
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENOUGH: Duration = Duration::from_secs(30);

    /// Whether the runtime still runs tasks: it runs one after all that it was given before.
    fn answers(runtime: &Runtime) -> bool {
        let (tell, told) = channel();
        runtime.spawn(async move { tell.send(()).unwrap() }).is_ok() && told.recv_timeout(ENOUGH).is_ok()
    }

    #[test]
    fn runs_tasks_and_ends() {
        let runtime = Runtime::new().unwrap();
        assert!(answers(&runtime));
        assert!(runtime.shutdown(ENOUGH));
        assert!(runtime.spawn(async {}).is_err());
    }

    #[test]
    fn the_last_handle_ends_the_thread() {
        let runtime = Runtime::new().unwrap();
        let thread = lock(&runtime.0.thread).0.take().unwrap();
        drop(runtime);
        thread.join().unwrap();
    }
}
