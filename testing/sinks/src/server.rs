//! The servers of `dev/services`.

use std::{fs::File, process::Stdio};

pub use keylane_testkit::url as variable;
use tokio::process::Command;

pub(crate) fn unique_name() -> String {
    format!("keylane-{}", uuid::Uuid::now_v7().simple())
}

/// Runs the program that a variable names, and returns its output.
pub(crate) async fn run(program: &str, arguments: &str) -> String {
    run_with(program, arguments.split(' ')).await
}

pub(crate) async fn run_with(program: &str, arguments: impl IntoIterator<Item = &str>) -> String {
    let arguments = Vec::from_iter(arguments);
    let output =
        Command::new(variable(program)).args(&arguments).stdin(Stdio::null()).output().await.unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// No test disrupts the server until the file is dropped.
pub async fn shared(server: &str) -> File {
    lock(server, File::lock_shared).await
}

/// No other test uses the server until the file is dropped.
pub async fn exclusive(server: &str) -> File {
    lock(server, File::lock).await
}

async fn lock(server: &str, lock: fn(&File) -> std::io::Result<()>) -> File {
    let file = File::create(format!("{}/{server}.tests.lock", variable("KEYLANE_SERVICES"))).unwrap();
    tokio::task::spawn_blocking(move || lock(&file).map(|()| file)).await.unwrap().unwrap()
}
