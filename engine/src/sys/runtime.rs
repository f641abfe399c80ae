//! The single-threaded runtime. It runs the drivers and networking of all nodes and clients that share it (rule F1,
//! one driver).
//!
//! ```text
//!   raftify-net ── runs tasks ──┬──────────────► runs tasks
//!                               │ releases the runtime, does a job that blocks (`BlockingJobs`),
//!                               │ takes the runtime again
//!                               │
//!   raftify-watch               └ if the job takes longer than PATIENCE: starts another raftify-net,
//!                                 which takes the runtime; the first one ends with its job
//! ```
//!
//! A node may sync its log directly on the runtime's thread, because handing the sync to another thread and back
//! costs more than the system calls themselves. A slow disk does not block other tasks, since a new thread takes
//! over the runtime. So only one thread runs tasks at a time, but it is not always the same thread.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::handoff::Handoff;
use super::locks::lock;
use super::threads;
use crate::error::{Error, ErrorCode, Result};

/// How long a job may block the runtime before the watchdog starts another thread.
const PATIENCE: Duration = Duration::from_millis(5);

pub(crate) type Job = Box<dyn FnOnce() + Send>;

/// Set to the thread that has shut the runtime down. Unlike a join, waiting for it can time out.
#[derive(Default)]
struct Ended {
    by: Mutex<Option<ThreadId>>,
    changed: Condvar,
}

/// The runtime, with the jobs and the stop signal for the thread that runs it.
struct Reactor {
    runtime: tokio::runtime::Runtime,
    jobs: mpsc::UnboundedReceiver<Job>,
    stopped: watch::Receiver<bool>,
}

impl Reactor {
    /// Runs tasks until a job arrives, and returns the job. Returns `None` if the runtime was stopped.
    fn drive(&mut self) -> Option<Job> {
        let Reactor { runtime, jobs, stopped } = self;
        runtime.block_on(async move {
            let job = tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => None,
                job = jobs.recv() => job,
            };
            // Let other ready tasks run before the job. They send the messages that the driver produced in the same
            // turn.
            tokio::task::yield_now().await;
            job
        })
    }
}

/// The state that the runtime's threads share.
struct RuntimeShared {
    reactor: Handoff<Reactor>,
    ended: Ended,
    /// The thread that was last started to run the tasks.
    driver: Mutex<Option<JoinHandle<()>>>,
    watchdog: Mutex<Option<JoinHandle<()>>>,
}

impl RuntimeShared {
    /// Runs tasks and jobs until the runtime is stopped, or until another thread has taken over.
    fn drive(&self) {
        while let Some(mut reactor) = self.reactor.take() {
            match reactor.thing.drive() {
                Some(job) => {
                    reactor.release();
                    job();
                }
                None => {
                    reactor.keep().runtime.shutdown_background();
                    *lock(&self.ended.by) = Some(std::thread::current().id());
                    self.ended.changed.notify_all();
                }
            }
        }
    }

    /// Starts a thread that runs the tasks. It exits immediately if another thread is already running them.
    fn spawn_driver(self: &Arc<Self>) -> std::io::Result<()> {
        let shared = Arc::clone(self);
        let thread = threads::spawn("raftify-net", move || shared.drive())?;
        *lock(&self.driver) = Some(thread);
        Ok(())
    }

    fn watch(self: &Arc<Self>) -> std::io::Result<()> {
        let shared = Arc::clone(self);
        let watch = move || {
            // If the thread cannot be started, either the current one resumes after its job or the watchdog
            // retries.
            shared.reactor.watch(PATIENCE, || drop(shared.spawn_driver()));
        };
        let thread = threads::spawn("raftify-watch", watch)?;
        *lock(&self.watchdog) = Some(thread);
        Ok(())
    }
}

struct Inner {
    handle: tokio::runtime::Handle,
    jobs: mpsc::UnboundedSender<Job>,
    nodes: Arc<AtomicUsize>,
    stop: watch::Sender<bool>,
    shared: Arc<RuntimeShared>,
}

/// A handle to a runtime. The runtime's threads end with `shutdown` or when the last handle is
/// dropped.
#[derive(Clone)]
pub struct Runtime(Arc<Inner>);

/// A node's handle for running blocking jobs on the runtime's thread.
pub(crate) struct BlockingJobs {
    jobs: mpsc::UnboundedSender<Job>,
    nodes: Arc<AtomicUsize>,
}

impl BlockingJobs {
    /// Whether another node shares the runtime, and would have to wait for this node's disk I/O.
    pub(crate) fn shared(&self) -> bool {
        self.nodes.load(Ordering::Relaxed) > 1
    }

    /// Runs the job once the tasks that are ready have run. If the runtime ends first, the job is
    /// dropped without being run.
    pub(crate) fn run(&self, job: Job) {
        let _ = self.jobs.send(job);
    }
}

impl Drop for BlockingJobs {
    fn drop(&mut self) {
        self.nodes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Runtime {
    pub fn new() -> Result<Self> {
        let failed =
            |e: std::io::Error| Error::not_done(ErrorCode::Internal, format!("cannot start the network thread: {e}"));
        // tokio's additional threads only read and write snapshots and resolve host names, so they run at low
        // priority.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(threads::lower_priority)
            .build()
            .map_err(failed)?;
        let handle = runtime.handle().clone();
        let (jobs, inbox) = mpsc::unbounded_channel();
        let (stop, stopped) = watch::channel(false);
        let reactor = Handoff::new(Reactor { runtime, jobs: inbox, stopped });
        let shared = Arc::new(RuntimeShared {
            reactor,
            ended: Ended::default(),
            driver: Mutex::default(),
            watchdog: Mutex::default(),
        });
        // If one of these fails, `stop` is dropped, which ends the threads that were started.
        shared.spawn_driver().map_err(failed)?;
        shared.watch().map_err(failed)?;
        Ok(Runtime(Arc::new(Inner { handle, jobs, nodes: Arc::default(), stop, shared })))
    }

    /// Runs the task on the runtime. One thread at a time runs all tasks.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Result<()> {
        if *self.0.stop.borrow() {
            return Err(Error::not_done(ErrorCode::Closed, "the runtime has been shut down"));
        }
        self.0.handle.spawn(task);
        Ok(())
    }

    /// Registers one node with the runtime, until the node drops the returned value.
    pub(crate) fn blocking_jobs(&self) -> BlockingJobs {
        self.0.nodes.fetch_add(1, Ordering::Relaxed);
        BlockingJobs { jobs: self.0.jobs.clone(), nodes: Arc::clone(&self.0.nodes) }
    }

    /// Stops the runtime's threads, dropping every task at its current await point. Waits up to `timeout`, and
    /// returns whether the threads have exited. Does not wait for a blocking job.
    pub fn shutdown(&self, timeout: Duration) -> bool {
        self.0.stop.send_replace(true);
        let shared = &self.0.shared;
        let waited = shared.ended.changed.wait_timeout_while(lock(&shared.ended.by), timeout, |by| by.is_none());
        let Some(ended_by) = *waited.unwrap_or_else(PoisonError::into_inner).0 else { return false };
        // Both joins return immediately, and the tasks have already reported any panic. The watchdog comes first,
        // because it may still be recording the thread that it has started.
        let watchdog = lock(&shared.watchdog).take();
        let _ = watchdog.map(JoinHandle::join);
        // Any other thread may hang in a job.
        let driver = lock(&shared.driver).take().filter(|thread| thread.thread().id() == ended_by);
        let _ = driver.map(JoinHandle::join);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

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
    fn a_job_is_done_between_the_tasks() {
        let runtime = Runtime::new().unwrap();
        let blocking_jobs = runtime.blocking_jobs();
        let (tell, told) = channel();
        for n in 0..1000 {
            let tell = tell.clone();
            blocking_jobs.run(Box::new(move || tell.send(n).unwrap()));
        }
        for n in 0..1000 {
            assert_eq!(told.recv_timeout(ENOUGH).unwrap(), n);
        }
        assert!(runtime.shutdown(ENOUGH));
    }

    #[test]
    fn a_job_that_hangs_holds_up_neither_tasks_nor_jobs_nor_the_end() {
        let runtime = Runtime::new().unwrap();
        let blocking_jobs = runtime.blocking_jobs();
        let (let_go, wait) = channel::<()>();
        let (tell, told) = channel();
        let hangs = tell.clone();
        blocking_jobs.run(Box::new(move || {
            let _ = wait.recv();
            hangs.send("the one that hung").unwrap();
        }));
        assert!(answers(&runtime));
        blocking_jobs.run(Box::new(move || tell.send("the next").unwrap()));
        assert_eq!(told.recv_timeout(ENOUGH).unwrap(), "the next");
        assert!(runtime.shutdown(ENOUGH));
        // The first thread still hangs in its job, and ends with it.
        drop(let_go);
        assert_eq!(told.recv_timeout(ENOUGH).unwrap(), "the one that hung");
    }

    #[test]
    fn shutdown_does_not_wait_for_a_job_on_the_replacement_thread() {
        let runtime = Runtime::new().unwrap();
        let blocking_jobs = runtime.blocking_jobs();
        let (second_started, wait_for_second) = channel();
        let (first_ended, wait_for_first) = channel();
        let (_release, hang) = channel::<()>();
        blocking_jobs.run(Box::new(move || {
            wait_for_second.recv().unwrap();
            first_ended.send(()).unwrap();
        }));
        blocking_jobs.run(Box::new(move || {
            second_started.send(()).unwrap();
            let _ = hang.recv();
        }));
        wait_for_first.recv_timeout(ENOUGH).unwrap();
        assert!(runtime.shutdown(ENOUGH));
    }

    #[test]
    fn a_thread_that_is_late_takes_its_seat_again_or_finds_it_taken() {
        let runtime = Runtime::new().unwrap();
        let blocking_jobs = runtime.blocking_jobs();
        for pause in [0, 1, 4, 5, 6, 9, 10, 11, 20] {
            blocking_jobs.run(Box::new(move || std::thread::sleep(Duration::from_millis(pause))));
            assert!(answers(&runtime), "after a job of {pause} ms");
        }
        assert!(runtime.shutdown(ENOUGH));
    }

    #[test]
    fn a_node_knows_whether_it_is_alone() {
        let runtime = Runtime::new().unwrap();
        let one = runtime.blocking_jobs();
        assert!(!one.shared());
        let other = runtime.blocking_jobs();
        assert!(one.shared());
        drop(other);
        assert!(!one.shared());
    }

    #[test]
    fn the_last_handle_ends_the_threads() {
        let runtime = Runtime::new().unwrap();
        assert!(answers(&runtime));
        let shared = Arc::clone(&runtime.0.shared);
        drop(runtime);
        let ended = lock(&shared.ended.by);
        let (ended, _) = shared.ended.changed.wait_timeout_while(ended, ENOUGH, |by| by.is_none()).unwrap();
        assert!(ended.is_some());
    }
}
