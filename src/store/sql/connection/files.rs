//! The files of a connection: certificates and keys of TLS.
//!
//! sqlx reads them once, and caches the result in the connect options and all their clones. Bypassing that cache for every
//! connection would load the system's roots each time, and sqlx panics if the runtime shuts down while it reads a file.

use std::{
    any::Any,
    fs::{self, File},
    io::ErrorKind,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::SystemTime,
};

use sqlx::ConnectOptions;
use xxhash_rust::xxh3::xxh3_64;

/// Connect options that can name TLS files.
pub(crate) trait TlsFiles: ConnectOptions {
    /// The URL parameters that name them.
    const PARAMETERS: [&str; 3];

    /// Options that `to_url_lossy` accepts: it panics on a host such as a socket directory or an IPv6 address.
    fn printable(&self) -> Self;

    /// A clone with an empty cache of its own, which sqlx gives it when any TLS option is set.
    fn detached(&self) -> Self;
}

/// Each parameter with its path. sqlx has no getters for them.
fn paths<O: TlsFiles>(options: &O) -> Vec<(String, String)> {
    let url = options.printable().to_url_lossy();
    let given = url.query_pairs().filter(|(name, _)| O::PARAMETERS.contains(&&**name));
    // Without this prefix, the parameter holds the certificate itself.
    given
        .filter_map(|(name, value)| Some((name.into_owned(), value.strip_prefix("file: ")?.to_owned())))
        .collect()
}

/// Names the file in an error of connecting that comes from a file that cannot be read. Waiting does not fix
/// this error, and the text of the system does not name the file.
pub(crate) fn blame<O: TlsFiles>(error: sqlx::Error, options: &O) -> sqlx::Error {
    let of_a_file = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::PermissionDenied);
    match &error {
        sqlx::Error::Io(cause) if of_a_file(cause.kind()) => {}
        _ => return error,
    }
    let unreadable = paths(options).into_iter().find_map(|(name, path)| {
        let cause = File::open(&path).err()?;
        Some(format!("{name} is {path:?}, which cannot be read ({cause}): give the path of a file that this process may read"))
    });
    unreadable.map_or(error, |problem| sqlx::Error::Configuration(problem.into()))
}

/// The time shows a rewrite with the same contents, which sqlx may have read halfway.
type FileVersion = (SystemTime, u64);

fn version_of(path: &str) -> Option<FileVersion> {
    // A pipe can be read only once.
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some((metadata.modified().ok()?, xxh3_64(&fs::read(path).ok()?)))
}

/// The options that stand in for `original` while its files have these versions.
struct Renewal {
    original: Weak<dyn Any + Send + Sync>,
    versions: Vec<Option<FileVersion>>,
    options: Box<dyn Any + Send>,
}

/// Kept apart from the user's pool, because replacing its options would end the wait for abandoned statements.
static RENEWALS: Mutex<Vec<Renewal>> = Mutex::new(Vec::new());

/// The options for a new connection, which uses the files as they are now. Removing a file does not count as a change.
pub(crate) fn renewed<O: TlsFiles>(original: &Arc<O>) -> O {
    let versions = Vec::from_iter(paths(&**original).iter().map(|(_, path)| version_of(path)));
    if versions.is_empty() {
        return O::clone(original);
    }
    let mut renewals = RENEWALS.lock().unwrap_or_else(PoisonError::into_inner);
    renewals.retain(|renewal| renewal.original.strong_count() > 0);
    let own = renewals
        .iter()
        .position(|renewal| std::ptr::addr_eq(renewal.original.as_ptr(), Arc::as_ptr(original)));
    let options = match own.map(|at| renewals.swap_remove(at)) {
        Some(last)
            if versions.iter().zip(&last.versions).all(|(now, before)| now.is_none() || now == before) =>
        {
            last.options.downcast_ref::<O>().unwrap_or(original).clone()
        }
        // The pool may have read the missing file earlier.
        None if versions.contains(&None) => O::clone(original),
        _ => original.detached(),
    };
    renewals.push(Renewal {
        original: Arc::<O>::downgrade(original),
        versions,
        options: Box::new(options.clone()),
    });
    options
}
