//! A worker process, and the signals that a test sends to it.

use std::{fs, path::PathBuf};

use keylane_checker::{What, history};
use keylane_cluster_tests::{
    journal::{LAPSE, identity_of, now},
    settings::STALE,
    sickness::GATE,
};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::{
    io::{AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

use crate::cluster::PATIENCE;

/// The build of a worker process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Build {
    /// This build.
    This,
    /// The next build, if `KEYLANE_NEXT_WORKER` has its path, as in `dev/two-builds`; else this build, too.
    Next,
}

impl Build {
    pub(crate) fn command(self) -> Command {
        let this = env!("CARGO_BIN_EXE_keylane-worker").to_owned();
        Command::new(match self {
            Self::This => this,
            Self::Next => std::env::var("KEYLANE_NEXT_WORKER").unwrap_or(this),
        })
    }
}

/// One worker process.
pub(crate) struct Worker {
    /// The identity with which it joined first.
    first_instance: String,
    journal: PathBuf,
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    pub(crate) fn new(
        first_instance: String,
        journal: PathBuf,
        child: Child,
        output: Lines<BufReader<ChildStdout>>,
    ) -> Self {
        Self { first_instance, journal, child, output }
    }

    /// Its identity. A worker that was evicted has joined with another one.
    pub(crate) fn instance(&self) -> String {
        fs::read_to_string(identity_of(&self.journal)).unwrap_or_else(|_| self.first_instance.clone())
    }

    fn pid(&self) -> Pid {
        self.child.id().and_then(|id| Pid::from_raw(id as i32)).expect("a running worker")
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("signal");
    }

    /// The name of the worker in the journals.
    pub(crate) fn process(&self) -> String {
        format!("worker-{}", self.child.id().expect("a running worker"))
    }

    /// Freezes the process. Returns when it has stopped.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), stopped).expect("it stops");
    }

    pub(crate) fn wake(&self) {
        self.signal(Signal::CONT);
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("a child").is_some()
    }

    /// Returns the identity that has died.
    pub(crate) async fn kill(mut self) -> String {
        self.child.kill().await.expect("kill");
        self.instance()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.journal.with_extension("log")).expect("log")
    }

    /// Writes a line to its input.
    pub(crate) async fn send(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("input");
        input.write_all(format!("{line}\n").as_bytes()).await.expect("a running worker");
    }

    /// Closes its gate, or opens it again. Returns when the worker has done so.
    pub(crate) async fn toggle_gate(&mut self) {
        self.send(GATE).await;
        let line = tokio::time::timeout(PATIENCE, self.output.next_line()).await.expect("an answer in time");
        assert_eq!(line.expect("output").as_deref(), Some(GATE));
    }

    /// Whether the lease of the worker has lapsed so late that an eviction may have come after this time, or has led to an
    /// eviction from which it has not rejoined. On a busy database, rejoining takes seconds.
    fn has_lapsed(&self, from: u64) -> bool {
        let (history, me) = (history::read([&self.journal]).expect("journal"), self.instance());
        let log = self.log();
        let is_evicted = log.lines().any(|line| line.contains("evicted by another") && line.contains(&me));
        history.iter().any(|event| match &event.what {
            What::FaultBegan { fault, instance, .. } if fault == LAPSE => {
                event.at + STALE.as_nanos() as u64 >= from || is_evicted && instance.as_ref() == Some(&me)
            }
            _ => false,
        })
    }

    /// Asks for a graceful shutdown. Returns whether the shutdown was graceful, or an eviction may have cut it short.
    pub(crate) async fn stop(mut self) -> bool {
        let asked = now();
        let mut input = self.child.stdin.take().expect("input");
        input.write_all(b"stop\n").await.expect("stop");
        let line = tokio::time::timeout(PATIENCE, self.output.next_line()).await.expect("an answer to stop");
        let graceful = line.expect("output").as_deref() == Some("stopped graceful");
        self.child.wait().await.expect("end");
        graceful || self.has_lapsed(asked)
    }
}
