//! Faults of one worker process that its heartbeat survives. The test sends their names as lines of input.

use std::{
    fs::File,
    io,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use keylane_checker::{End, OpenCall};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::event::Step;

/// Calls fail at once.
pub const REFUSED: &str = "refused";
/// Calls never return.
pub const HANGS: &str = "hangs";
/// The process cannot open files or sockets.
pub const NO_FILES: &str = "no files";
/// It can open one more: enough for a connection, but not for the heartbeat's runtime.
pub const ONE_FILE: &str = "one file";
/// All connections of its pool are in use.
pub const LEAKED_POOL: &str = "leaked pool";
/// One call in 20 succeeds.
pub const MOSTLY_REFUSED: &str = "mostly refused";
/// Calls for the keys from [`GATED_KEYS`] on wait, until this line comes again. The worker echoes it to confirm.
pub const GATE: &str = "gate";
/// The first key that waits at the gate.
pub const GATED_KEYS: u32 = 1_000;

static IS_GATED: AtomicBool = AtomicBool::new(false);
static IS_MOSTLY_REFUSED: AtomicBool = AtomicBool::new(false);
static CALLS: AtomicU32 = AtomicU32::new(0);
static IS_REFUSED: AtomicBool = AtomicBool::new(false);
static IS_HANGING: AtomicBool = AtomicBool::new(false);

/// Begins a fault, which lasts until the process ends.
///
/// # Errors
/// The name is unknown, or the system or the pool refuses.
pub async fn begin<DB: sqlx::Database>(name: &str, pool: &sqlx::Pool<DB>) -> io::Result<()> {
    match name {
        REFUSED => IS_REFUSED.store(true, Relaxed),
        MOSTLY_REFUSED => IS_MOSTLY_REFUSED.store(true, Relaxed),
        GATE => drop(IS_GATED.fetch_not(Relaxed)),
        HANGS => IS_HANGING.store(true, Relaxed),
        NO_FILES => setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) })?,
        ONE_FILE => {
            setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) })?;
            let mut files = Vec::from_iter(std::iter::from_fn(|| File::open("/dev/null").ok()));
            files.pop();
            std::mem::forget(files);
        }
        LEAKED_POOL => {
            for _ in 0..pool.options().get_max_connections() {
                std::mem::forget(pool.acquire().await.map_err(io::Error::other)?);
            }
        }
        _ => return Err(io::Error::other(format!("unknown fault {name:?}"))),
    }
    Ok(())
}

/// Stands for the connection of a handler to its target. Returns the call if it can continue.
///
/// # Errors
/// A fault has begun.
pub async fn connect(call: OpenCall<'_>) -> io::Result<OpenCall<'_>> {
    if IS_HANGING.load(Relaxed) {
        let _hanging = Hanging(Some(call));
        return std::future::pending().await;
    }
    let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
    let is_unlucky = IS_MOSTLY_REFUSED.load(Relaxed) && CALLS.fetch_add(1, Relaxed) % 20 < 19;
    match if IS_REFUSED.load(Relaxed) || is_unlucky { Err(refused) } else { File::open("/dev/null") } {
        Ok(_) => Ok(call),
        Err(error) => call.end(&[End::Failed]).and(Err(error)),
    }
}

/// Keeps a call in flight while the test locks its row or stops its process.
pub async fn pass_gate(event: &Step) {
    while event.key >= GATED_KEYS && IS_GATED.load(Relaxed) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A call that only its timeout ends.
struct Hanging<'a>(Option<OpenCall<'a>>);

impl Drop for Hanging<'_> {
    fn drop(&mut self) {
        // If the line cannot be written, the judge finds a call without an end.
        let _ = self.0.take().map(|call| call.end(&[End::TimedOut]));
    }
}
