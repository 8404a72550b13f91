//! Commands that exit while a Kafka client is still running.

use super::{
    away::BROKER,
    broker::{address, topic},
    process::Settings,
    stage::settings,
};
use crate::keylane::{File, url as variable};

/// `migrate` creates a client and exits at once. Only a few runs in a hundred do so in the middle of its handshake.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_exit_during_a_tls_handshake_is_clean() {
    let (_shared, database, topic) = (BROKER.read().await, File::new("exits"), topic().await);
    let secure = format!(
        "SASL_SSL://{}'\nproperties = {{ 'ssl.ca.location' = '{}', 'sasl.mechanism' = 'PLAIN', 'sasl.username' = 'keylane', \
         'sasl.password' = 'keylane' }} #",
        variable("KEYLANE_TEST_KAFKA_TLS"),
        variable("KEYLANE_TEST_KAFKA_CA"),
    );
    let file =
        Settings::new("exits", &settings(&database.url(), &[("a", &topic)]).replace(&address(), &secure));
    for _ in 0..100 {
        file.printed(&["migrate"]).await;
    }
}
