//! Session locks on SQLite: files next to the database, which the system unlocks when their process ends.

use std::{
    fs::{self, File, TryLockError},
    io,
};

/// A locked file. Dropping it deletes the file.
pub(super) struct LockFile {
    database: String,
    key: i64,
    _file: File,
}

impl LockFile {
    pub(super) fn create(database: String, key: i64) -> io::Result<Self> {
        let path = path_of(&database, key);
        let file = File::create_new(&path)?;
        file.try_lock().inspect_err(|_| drop(fs::remove_file(path)))?;
        Ok(Self { database, key, _file: file })
    }

    /// Whether peers would find this lock held. They would not if its file was deleted.
    pub(super) fn is_intact(&self) -> io::Result<bool> {
        self.is_held(self.key)
    }

    /// Whether the lock with this key is held. Deletes the file of one that is not.
    pub(super) fn is_held(&self, key: i64) -> io::Result<bool> {
        let path = path_of(&self.database, key);
        match File::open(&path).map_err(TryLockError::Error).and_then(|file| file.try_lock_shared()) {
            Ok(()) => {
                drop(fs::remove_file(path));
                Ok(false)
            }
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        drop(fs::remove_file(path_of(&self.database, self.key)));
    }
}

fn path_of(database: &str, key: i64) -> String {
    format!("{database}-keylane-{key}")
}
