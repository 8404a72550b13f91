//! PostgreSQL with default privileges that grant every table to the roles of an HTTP API, as on Supabase.

use keylane::Outbox;
use keylane_inbox::Inbox;
use keylane_lock::LockClient;
use keylane_web::SqlStore;
use sqlx::PgPool;

use crate::{
    keylane::on_postgres,
    scene::{Shell, sql},
};

const VERSION: &str = "SELECT schema_version FROM outbox_meta";
const PRODUCER: [&str; 4] =
    ["INSERT outbox_dedup", "SELECT outbox_handler", "INSERT outbox_record", "USAGE outbox_record_id_seq"];
const COMPANIONS: [&str; 3] = [
    include_str!("../../../inbox/migrations/0001_postgres.sql"),
    include_str!("../../../lock/migrations/0001_postgres.sql"),
    include_str!("../../../web/migrations/0001_postgres.sql"),
];

async fn create_role(url: &str, role: &str) {
    let create = format!(
        "DO $$ BEGIN CREATE ROLE {role}; EXCEPTION WHEN duplicate_object OR unique_violation THEN NULL; END $$"
    );
    sql(url, &create).await;
}

async fn grant_by_default(url: &str) {
    for role in ["anon", "authenticated"] {
        create_role(url, role).await;
        for kind in ["TABLES", "SEQUENCES"] {
            sql(url, &format!("ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO {role}")).await;
        }
    }
}

async fn privileges(url: &str, role: &str) -> Vec<String> {
    let query = format!(
        "SELECT privilege_type || ' ' || relname FROM pg_class, aclexplode(relacl) \
         WHERE grantee = '{role}'::regrole ORDER BY relname, privilege_type"
    );
    sql(url, &query).await
}

/// The tables on which a role has any privilege, also through `PUBLIC` or on a column.
async fn reachable(url: &str, role: &str) -> Vec<String> {
    let query = format!(
        "SELECT relname::text FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' \
         AND (has_any_column_privilege('{role}', oid, 'SELECT, INSERT, UPDATE') OR has_table_privilege('{role}', oid, 'DELETE')) \
         ORDER BY 1"
    );
    sql(url, &query).await
}

async fn migrate_all(url: &str) {
    let pool = PgPool::connect(url).await.unwrap();
    Outbox::builder(pool.clone()).build().await.unwrap().migrate().await.unwrap();
    Inbox::builder(pool.clone()).build().unwrap().migrate().await.unwrap();
    LockClient::builder(pool.clone()).build().unwrap().migrate().await.unwrap();
    SqlStore::builder(pool.clone()).build().unwrap().migrate().await.unwrap();
    pool.close().await;
}

/// The tables as version 0.1.12 has left them.
async fn create_exposed_tables(url: &str) {
    grant_by_default(url).await;
    sql(url, &Shell::new(url).run("keylane migrate --print --to 10").await.out).await;
    for (script, (token, prefix)) in
        COMPANIONS.into_iter().zip([("{inbox}", "inbox_"), ("{lock}", "lock_"), ("{web}", "web_")])
    {
        sql(url, &script.replace(token, prefix).replace("{index}", prefix)).await;
    }
    for kind in ["TABLES", "SEQUENCES"] {
        sql(url, &format!("GRANT ALL ON ALL {kind} IN SCHEMA public TO anon, authenticated")).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn new_tables_grant_nothing() {
    on_postgres("api_roles_new", async |url| {
        grant_by_default(url).await;
        sql(url, "CREATE TABLE outbox_notes (id int); REVOKE ALL ON outbox_notes FROM authenticated").await;
        let own = privileges(url, "anon").await;
        migrate_all(url).await;
        assert_eq!(privileges(url, "authenticated").await, [""; 0]);
        assert_eq!(privileges(url, "anon").await, own, "the user's table is left alone");
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn printed_scripts_grant_nothing() {
    on_postgres("api_roles_printed", async |url| {
        grant_by_default(url).await;
        let shell = Shell::new(url);
        shell.write("user.toml", "schema = 'user'");
        sql(url, r#"CREATE SCHEMA "user""#).await;
        for options in ["", "--config user.toml --for-tool"] {
            for tables in ["outbox", "inbox", "lock", "idempotency"] {
                let print = format!("keylane migrate --print --tables {tables} {options}");
                sql(url, &shell.run(&print).await.out).await;
                assert_eq!(privileges(url, "anon").await, [""; 0], "{print}");
            }
        }
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn existing_tables_keep_only_later_grants() {
    on_postgres("api_roles_existing", async |url| {
        create_exposed_tables(url).await;
        migrate_all(url).await;
        assert_eq!(privileges(url, "anon").await, [""; 0]);

        let shell = Shell::new(url);
        sql(url, &shell.run("keylane grants producer --to authenticated").await.out).await;
        let for_inbox = "GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_message TO authenticated; \
                         GRANT SELECT ON inbox_meta TO authenticated";
        sql(url, for_inbox).await;
        let granted = privileges(url, "authenticated").await;
        migrate_all(url).await;
        shell.run("keylane migrate").await.has(0, "up to date").lacks("revoked");
        sql(url, &shell.run("keylane migrate --print --tables inbox").await.out).await;
        assert_eq!(privileges(url, "authenticated").await, granted);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_restored_dump_is_closed_again() {
    on_postgres("api_roles_restored", async |url| {
        grant_by_default(url).await;
        migrate_all(url).await;
        let pg_dump = std::env::var("KEYLANE_TEST_PG_DUMP").unwrap_or("pg_dump".to_owned());
        let shell = Shell::new(url);
        shell.run(&format!("{pg_dump} --clean $DATABASE_URL > shop.sql")).await.has(0, "");
        // Without its default privileges, which a new project already has.
        let restore =
            "grep -v 'ALTER DEFAULT PRIVILEGES' shop.sql | psql -q -v ON_ERROR_STOP=1 $DATABASE_URL";
        shell.run(restore).await.has(0, "");
        sql(url, "CREATE TABLE outbox_notes (id int)").await;
        assert!(privileges(url, "anon").await.contains(&"SELECT outbox_record".to_owned()));

        create_role(url, "api_roles_reader").await;
        sql(url, "GRANT ALL ON ALL TABLES IN SCHEMA public TO api_roles_reader").await;
        let (reader, exposed) =
            (format!("{url}?options[role]=api_roles_reader"), privileges(url, "anon").await);
        migrate_all(&reader).await;
        Shell::new(&reader).run("keylane migrate").await.has(0, "as the owner").lacks("revoked");
        assert_eq!(privileges(url, "anon").await, exposed);

        shell.run("keylane migrate").await.has(0, "revoked").has(0, "outbox_record");
        sql(url, "GRANT ALL ON outbox_archive TO anon").await;
        tokio::join!(migrate_all(url), migrate_all(url), migrate_all(url));
        let own = Vec::from_iter(exposed.into_iter().filter(|granted| granted.ends_with(" outbox_notes")));
        for role in ["anon", "authenticated"] {
            assert_eq!(privileges(url, role).await, own, "only the user's table is left alone");
        }
    })
    .await;
}

/// Neon grants the four usual privileges when its API is enabled, and a restore grants whatever the defaults are.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn every_blanket_grant_is_revoked() {
    on_postgres("api_roles_blanket", async |url| {
        create_role(url, "anon").await;
        migrate_all(url).await;
        let producer = Shell::new(url).run("keylane grants producer --to anon").await.out;
        for granted in ["SELECT", "INSERT", "SELECT, INSERT, UPDATE, DELETE"] {
            for role in ["anon", "PUBLIC"] {
                sql(url, &producer.replace("anon", role)).await;
                sql(url, &format!("GRANT {granted} ON ALL TABLES IN SCHEMA public TO {role}")).await;
                migrate_all(url).await;
                assert_eq!(reachable(url, "anon").await, [""; 0], "{granted} to {role}");
            }
        }
        sql(
            url,
            "GRANT SELECT (payload) ON outbox_archive TO anon; GRANT SELECT (error) ON inbox_message TO anon",
        )
        .await;
        migrate_all(url).await;
        assert_eq!(reachable(url, "anon").await, [""; 0], "columns");
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn new_tables_grant_nothing_to_public() {
    for way in ["migrate", "printed"] {
        on_postgres("api_roles_public", async |url| {
            create_role(url, "anon").await;
            sql(
                url,
                "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; CREATE TABLE notes (id int)",
            )
            .await;
            if way == "migrate" {
                migrate_all(url).await;
            }
            for tables in ["outbox", "inbox", "lock", "idempotency"].iter().filter(|_| way == "printed") {
                sql(
                    url,
                    &Shell::new(url).run(&format!("keylane migrate --print --tables {tables}")).await.out,
                )
                .await;
            }
            assert_eq!(reachable(url, "anon").await, ["notes"], "{way}");
        })
        .await;
    }
}

/// sqlx creates its history with the default privileges, at the first upgrade after a printed script.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_producer_that_cancels_keeps_its_grants_through_an_upgrade() {
    on_postgres("api_roles_cancelling", async |url| {
        grant_by_default(url).await;
        let shell = Shell::new(url);
        sql(url, &shell.run("keylane migrate --print --to 11").await.out).await;
        sql(url, &shell.run("keylane grants producer --to authenticated").await.out).await;
        let cancelling = "GRANT SELECT, UPDATE, DELETE ON outbox_record TO authenticated; \
                          GRANT SELECT, DELETE ON outbox_dedup TO authenticated";
        sql(url, cancelling).await;
        let granted = privileges(url, "authenticated").await;
        shell.run("keylane migrate").await.has(0, "up to date");
        assert_eq!(privileges(url, "authenticated").await, granted);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_trigger_that_relies_on_public_keeps_working() {
    on_postgres("api_roles_public_trigger", async |url| {
        create_exposed_tables(url).await;
        create_trigger(url, "INVOKER").await;
        migrate_all(url).await;
        let through_public = "REVOKE ALL ON outbox_record, outbox_dedup, outbox_handler, outbox_record_id_seq FROM authenticated; \
                              GRANT ALL ON outbox_record, outbox_dedup, outbox_handler, outbox_record_id_seq, outbox_archive TO PUBLIC";
        sql(url, through_public).await;
        migrate_all(url).await;
        sql(url, "SET ROLE authenticated; INSERT INTO orders VALUES (1)").await;
        assert_eq!(sql(url, "SELECT has_table_privilege('anon', 'outbox_record', 'SELECT')::text").await, ["false"]);
    })
    .await;
}

/// Migrates to version 11 as 0.2.0 did.
async fn run_released_migration_11(url: &str) {
    let released = include_str!("../../../../migrations/postgres/0011_schedules_and_rates.sql");
    sql(url, &released.replace("{outbox}", "outbox_").replace("{index}", "outbox_")).await;
}

/// Only `authenticated` may write the table. Its trigger schedules through another function, which has this security.
async fn create_trigger(url: &str, security: &str) {
    let create = format!(
        "INSERT INTO outbox_handler VALUES ('t', 'h'); \
         CREATE TABLE orders (id int); REVOKE ALL ON orders FROM anon; \
         CREATE FUNCTION announce() RETURNS void LANGUAGE plpgsql SECURITY {security} \
             AS $$ BEGIN PERFORM public.OUTBOX_SCHEDULE('t', 'k', '1'); END $$; \
         CREATE FUNCTION placed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM announce(); RETURN NEW; END $$; \
         CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION placed(); \
         CREATE TABLE notes (id int); \
         CREATE FUNCTION announced_at() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$; \
         CREATE TRIGGER unrelated BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION announced_at()"
    );
    sql(url, &create).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_role_stays_a_producer_only_for_a_trigger_that_it_can_fire() {
    for (security, kept) in [("INVOKER", &PRODUCER[..]), ("DEFINER", &[])] {
        for way in ["migrate", "printed", "released"] {
            on_postgres("api_roles_triggers", async |url| {
                create_exposed_tables(url).await;
                create_trigger(url, security).await;
                if way == "printed" {
                    sql(url, &Shell::new(url).run("keylane migrate --print --from 10").await.out).await;
                } else {
                    if way == "released" {
                        run_released_migration_11(url).await;
                    }
                    migrate_all(url).await;
                    migrate_all(url).await;
                }
                for (role, kept) in [("anon", &[][..]), ("authenticated", kept)] {
                    let mut granted = privileges(url, role).await;
                    granted.retain(|granted| granted.contains(" outbox_"));
                    assert_eq!(granted, kept, "{role}, {security}, {way}");
                }
                sql(url, "SET ROLE authenticated; INSERT INTO orders VALUES (1)").await;
                assert_eq!(sql(url, "SELECT record_key FROM outbox_record").await, ["k"]);
            })
            .await;
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_role_that_row_level_security_keeps_from_the_trigger_is_no_producer() {
    on_postgres("api_roles_policy", async |url| {
        create_exposed_tables(url).await;
        create_trigger(url, "INVOKER").await;
        let policies = "GRANT ALL ON orders TO anon; ALTER TABLE orders ENABLE ROW LEVEL SECURITY; \
                        CREATE POLICY reads ON orders FOR SELECT USING (true); \
                        CREATE POLICY writes ON orders FOR INSERT TO authenticated WITH CHECK (true)";
        sql(url, policies).await;
        migrate_all(url).await;
        assert!(!privileges(url, "anon").await.iter().any(|granted| granted.contains(" outbox_")));
        sql(url, "SET ROLE authenticated; INSERT INTO orders VALUES (1)").await;
        assert_eq!(sql(url, "SELECT record_key FROM outbox_record").await, ["k"]);
    })
    .await;
}

/// Their grants then look like those that migration 11 has left.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn all_roles_can_be_made_producers_after_version_12() {
    on_postgres("api_roles_regranted", async |url| {
        let shell = Shell::new(url);
        create_exposed_tables(url).await;
        run_released_migration_11(url).await;
        sql(url, &shell.run("keylane migrate --print --from 11").await.out).await;
        for role in ["anon", "authenticated"] {
            assert!(!privileges(url, role).await.contains(&PRODUCER[2].to_owned()));
            sql(url, &shell.run(&format!("keylane grants producer --to {role}")).await.out).await;
        }
        migrate_all(url).await;
        assert_eq!(privileges(url, "anon").await, PRODUCER);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_trigger_behind_a_view_keeps_working() {
    on_postgres("api_roles_view", async |url| {
        create_exposed_tables(url).await;
        create_trigger(url, "INVOKER").await;
        sql(url, "CREATE VIEW api_orders AS SELECT * FROM orders").await;
        migrate_all(url).await;
        sql(url, "SET ROLE anon; INSERT INTO api_orders VALUES (1)").await;
        assert_eq!(sql(url, "SELECT record_key FROM outbox_record").await, ["k"]);
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_worker_under_an_api_role_loses_its_grants() {
    on_postgres("api_roles_granted", async |url| {
        create_exposed_tables(url).await;
        run_released_migration_11(url).await;
        sql(url, &Shell::new(url).run("keylane grants worker --to authenticated").await.out).await;
        Shell::new(url).run("keylane migrate").await.has(0, "revoked").has(0, "authenticated");
        assert!(!reachable(url, "authenticated").await.iter().any(|table| table.starts_with("outbox_")));
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_user_who_owns_nothing_migrates_and_leaves_the_revocation_to_the_owner() {
    on_postgres("api_roles_worker", async |url| {
        create_exposed_tables(url).await;
        create_role(url, "api_roles_worker").await;
        let worker = format!("{url}?options[role]=api_roles_worker");
        for more in ["ALL ON ALL TABLES IN SCHEMA", "CREATE ON SCHEMA"] {
            sql(url, &format!("GRANT {more} public TO api_roles_worker")).await;
            migrate_all(&worker).await;
            assert_eq!(sql(url, VERSION).await, ["10"]);
        }
        Shell::new(&worker)
            .run("keylane migrate")
            .await
            .has(0, "as the owner")
            .has(0, "stays at version 10")
            .lacks("up to date");
        migrate_all(url).await;
        assert_eq!(sql(url, VERSION).await, ["12"]);
        assert_eq!(privileges(url, "anon").await, [""; 0]);
        migrate_all(&worker).await;
    })
    .await;
}
