//! Standard output. `println!` would panic if its reader has left, and the tables would not be dropped.

use std::{
    fmt::Display,
    io::{self, Write},
};

pub(crate) fn text(text: impl Display) -> io::Result<()> {
    write!(io::stdout(), "{text}")
}

pub(crate) fn line(line: impl Display) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}
