//! Keylane on database clusters. The tests that need one are ignored; `dev/full.d/engines` starts each cluster
//! and runs them one at a time.

#![allow(clippy::expect_used, clippy::unwrap_used, clippy::panic, clippy::print_stdout, missing_docs)]

mod companions;
mod demoted;
mod matrix;
mod replica;
mod settings;
mod workload;

/// The tests of one cluster.
macro_rules! on_cluster {
    ($cluster:ident: $($name:ident => $case:expr,)*) => {
        mod $cluster {
            use crate::*;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                #[ignore = "needs a cluster: dev/full.d/engines"]
                async fn $name() {
                    Box::pin($case).await;
                }
            )*
        }
    };
}

on_cluster! { patroni:
    freeze => matrix::on_postgres("patroni", "freeze"),
    kill => matrix::on_postgres("patroni", "kill"),
    switchover => matrix::on_postgres("patroni", "switch"),
}

on_cluster! { mgr:
    freeze => matrix::on_mysql("mgr", "freeze"),
    kill => matrix::on_mysql("mgr", "kill"),
    switchover => matrix::on_mysql("mgr", "switch"),
    several_primaries_are_detected => settings::is_detected(
        "mgr",
        "SELECT group_replication_switch_to_multi_primary_mode()",
        "group_replication_switch_to_single_primary_mode",
    ),
}

on_cluster! { galera:
    kill => matrix::on_mysql("galera", "kill"),
    interleaved_ids_are_detected => settings::is_detected(
        "galera",
        "SET GLOBAL wsrep_auto_increment_control = ON",
        "wsrep_auto_increment_control = OFF",
    ),
}

on_cluster! { seekdb:
    every_workload_is_delivered => matrix::without_a_fault("seekdb"),
    ids_rise_across_connections => settings::ids_rise_across_connections("seekdb"),
    an_id_step_is_detected => settings::is_detected(
        "seekdb",
        "SET GLOBAL auto_increment_increment = 2",
        "auto_increment_increment",
    ),
}

/// The URL that follows the primary.
fn url_of(cluster: &str) -> String {
    keylane_testkit::url(&format!("KEYLANE_TEST_{}_URL", cluster.to_uppercase()))
}

fn unique_prefix() -> String {
    format!("e{:08x}_", fastrand::u32(..))
}
