//! The writer of a history: the events of one process.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::Path,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{CallKind, Called, End, Event, What, history::line};

/// A file to which each event is appended in one write, so that the events survive a kill of the process.
#[derive(Debug)]
pub struct Journal {
    /// Not every system makes concurrent appends atomic.
    file: Mutex<File>,
    process: String,
    clock: fn() -> u64,
    calls: AtomicU64,
}

impl Journal {
    /// Opens a file to append to. All processes of the history must share the clock.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn open(path: &Path, process: impl Into<String>, clock: fn() -> u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let calls = AtomicU64::new(u64::from(std::process::id()) << 32);
        Ok(Self { file: Mutex::new(file), process: process.into(), clock, calls })
    }

    /// Appends an event with the present time.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn tell(&self, what: What) -> io::Result<()> {
        self.tell_at((self.clock)(), what)
    }

    fn tell_at(&self, at: u64, what: What) -> io::Result<()> {
        let event = Event { at, process: self.process.clone(), what };
        let line = line(&event)?;
        self.file.lock().unwrap_or_else(PoisonError::into_inner).write_all(&line)
    }

    /// Appends a fault of an instance that is over at once.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn struck(&self, fault: &str, instance: &str) -> io::Result<()> {
        self.endured(fault, instance, Duration::ZERO)
    }

    /// Appends a fault of an instance that has `lasted` until now.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn endured(&self, fault: &str, instance: &str, lasted: Duration) -> io::Result<()> {
        let (fault, instance) = (fault.to_owned(), Some(instance.to_owned()));
        let began = (self.clock)().saturating_sub(lasted.as_nanos() as u64);
        self.tell_at(began, What::FaultBegan { fault: fault.clone(), instance: instance.clone() })?;
        self.tell(What::FaultEnded { fault, instance })
    }

    /// A number for a call, unique in the whole history.
    pub fn call(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }

    /// Appends the begin of a call.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn begin(&self, instance: String, kind: CallKind, records: Vec<Called>) -> io::Result<OpenCall<'_>> {
        let (call, count) = (self.call(), records.len());
        self.tell(What::CallBegan { call, instance, kind, records })?;
        Ok(OpenCall { journal: self, call, records: count, ended: false })
    }
}

/// A call under way. If it is dropped before its end, an end is appended, too.
#[derive(Debug)]
pub struct OpenCall<'a> {
    journal: &'a Journal,
    call: u64,
    records: usize,
    ended: bool,
}

impl OpenCall<'_> {
    /// Appends the end of the call, with an end per record.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn end(mut self, ends: &[End]) -> io::Result<()> {
        self.ended = true;
        self.journal.tell(What::CallEnded { call: self.call, ends: ends.to_vec() })
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        if !self.ended {
            let ends = vec![End::Dropped; self.records];
            // If the line cannot be written, the judge finds a call without an end.
            let _ = self.journal.tell(What::CallEnded { call: self.call, ends });
        }
    }
}
