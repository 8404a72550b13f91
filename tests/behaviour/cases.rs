//! Turns a list of generic cases into tests.

/// One test per case and store, on a new stage that is removed if the case passes. The first word selects the stores.
macro_rules! cases {
    (everywhere; $($list:tt)*) => {
        cases! { @stores everywhere { $($list)* }
            postgres PostgresTarget, mariadb MariaDbTarget, mysql MySqlTarget, sqlite SqliteTarget, memory MemoryTarget
        }
    };
    // With rows that only SQL can write.
    (by_sql; $($list:tt)*) => {
        cases! { @stores by_sql { $($list)* }
            postgres PostgresTarget, mariadb MariaDbTarget, mysql MySqlTarget, sqlite SqliteTarget
        }
    };
    // With handwritten statements, for databases without the function.
    (by_hand; $($list:tt)*) => {
        cases! { @stores by_hand { $($list)* }
            mariadb MariaDbTarget, mysql MySqlTarget, sqlite SqliteTarget
        }
    };
    // On servers that ask for a password.
    (with_passwords; $($list:tt)*) => {
        cases! { @stores with_passwords { $($list)* }
            mariadb MariaDbTarget, mysql MySqlTarget
        }
    };
    // With sessions that commit each statement once their transaction has ended.
    (on_mysql_family; $($list:tt)*) => {
        cases! { @stores on_mysql_family { $($list)* }
            mariadb MariaDbTarget, mysql MySqlTarget
        }
    };
    // With connections that can be cut or delayed.
    (on_servers; $($list:tt)*) => {
        cases! { @stores on_servers { $($list)* }
            postgres PostgresTarget, mariadb MariaDbTarget, mysql MySqlTarget
        }
    };
    // With several open transactions. SQLite has one writer, and MySQL behaves as MariaDB here.
    (several_writers; $($list:tt)*) => {
        cases! { @stores several_writers { $($list)* }
            postgres PostgresTarget, mariadb MariaDbTarget, memory MemoryTarget
        }
    };
    // With triggers that sleep.
    (slow_writes; $($list:tt)*) => {
        cases! { @stores slow_writes { $($list)* }
            postgres PostgresTarget, mariadb MariaDbTarget
        }
    };
    (@stores $name:ident $list:tt $($store:ident $target:ident),*) => {
        mod $name {
            $(mod $store {
                cases! { @tests $target $list }
            })*
        }
    };
    (@tests $target:ident { $($theme:ident { $($case:ident)* })* }) => {$($(
        keylane_testkit::test_on! { $target;
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                let Some(stage) = crate::stage::Stage::<crate::target::$target>::open().await else { return };
                super::super::$theme::$case(&stage).await;
                stage.erase().await;
            }
        }
    )*)*};
}
