//! Standard output and standard error, which the reader may close at any time, as `head` does.
//!
//! The macros of the standard library panic then. These replace them in the whole crate, so that a command finishes its
//! work and keeps its exit code.

use std::{
    fmt,
    io::{self, ErrorKind, Write},
    sync::OnceLock,
};

/// The first error on standard output, other than a closed pipe.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

macro_rules! print {
    ($($text:tt)*) => { $crate::streams::write_out(format_args!($($text)*)) };
}

macro_rules! println {
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

macro_rules! eprintln {
    ($($text:tt)*) => { $crate::streams::write_err(format_args!($($text)*)) };
}

pub(crate) fn write_out(text: fmt::Arguments<'_>) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_fmt(text).and_then(|()| out.flush())
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = FAILURE.set(error);
    }
}

pub(crate) fn write_err(line: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Why output was lost although its reader wanted it, as on a full disk.
pub(crate) fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}
