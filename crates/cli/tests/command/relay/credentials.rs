//! Passwords that change under a relay, and a database file that is replaced.

use std::fs;

use super::{process::Settings, stream::Stream};
use crate::{
    keylane::{File, on_mariadb},
    server::sql,
};

#[tokio::test]
#[cfg(unix)]
async fn a_replaced_sqlite_file_ends_the_relay_with_the_cause() {
    let (database, restored, stream) = (File::new("replaced"), File::new("restored"), Stream::new().await);
    let file = Settings::new("replaced", &stream.settings(&format!("database_url = '{}'", database.url())));
    file.printed(&["migrate"]).await;
    file.printed(&["--database-url", &restored.url(), "migrate"]).await;
    let mut relay = file.start().await;
    // A connection to the new file would truncate the old index, which open connections have mapped, and cause a SIGBUS.
    for name in ["bench.sqlite-wal", "bench.sqlite-shm"] {
        fs::remove_file(database.0.join(name)).unwrap();
    }
    fs::rename(restored.0.join("bench.sqlite"), database.0.join("bench.sqlite")).unwrap();
    relay.says("bench.sqlite was replaced or removed").await;
    assert_eq!(relay.ended().await, Some(1));
}

/// A user with all privileges on the test's database.
struct User<'a> {
    name: String,
    admin: &'a str,
}

impl<'a> User<'a> {
    async fn create(admin: &'a str) -> Self {
        let name = admin.rsplit('/').next().unwrap().to_owned();
        let create =
            format!("CREATE OR REPLACE USER {name} IDENTIFIED BY 'first'; GRANT ALL ON {name}.* TO {name}");
        sql(admin, &create).await;
        Self { name, admin }
    }

    fn url(&self, password: &str) -> String {
        format!("mysql://{}{password}@{}", self.name, self.admin.rsplit('@').next().unwrap())
    }

    async fn set_password(&self, password: &str) {
        sql(self.admin, &format!("ALTER USER {} IDENTIFIED BY '{password}'", self.name)).await;
    }

    async fn remove(self) {
        sql(self.admin, &format!("DROP USER {}", self.name)).await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_changed_password_ends_the_relay_with_the_cause() {
    on_mariadb("relay_password", async |url| {
        let (user, mut stream) = (User::create(url).await, Stream::new().await);
        let file =
            Settings::new("password", &stream.settings(&format!("database_url = '{}'", user.url(":first"))));
        file.printed(&["migrate"]).await;
        let mut relay = file.start().await;
        stream.flows(url, 0..3).await;
        user.set_password("second").await;
        let line = relay.says("the database rejects new connections").await.to_string();
        assert!(line.contains("Access denied") && !line.contains("first"), "{line}");
        assert_eq!(relay.ended().await, Some(1));
        user.remove().await;
    })
    .await;
}

/// The file is read when a login is denied, long before its refresh is due.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_rotated_password_is_read_from_its_source() {
    let rotate = async |name: &str, source: &str| {
        on_mariadb(name, async |url| {
            let (user, mut stream, folder) = (User::create(url).await, Stream::new().await, File::new(name));
            let path = folder.0.join("password");
            fs::write(&path, "first\n").unwrap();
            let source = source.replace("PATH", path.to_str().unwrap());
            let file = Settings::new(
                name,
                &stream.settings(&format!("database_url = '{}'\n{source}", user.url(""))),
            );
            file.printed(&["migrate"]).await;
            let mut relay = file.start().await;
            stream.flows(url, 0..3).await;
            user.set_password("p@ss/#2").await;
            sql(url, &format!("KILL USER {}", user.name)).await;
            // The source follows late.
            relay.says("the database rejects new connections").await;
            fs::write(&path, "p@ss/#2\n").unwrap();
            stream.flows(url, 3..6).await;
            relay.signal("TERM").await;
            assert_eq!(relay.ended().await, Some(0));
            user.remove().await;
        })
        .await;
    };
    tokio::join!(
        rotate("relay_file", "password_file = 'PATH'\npassword_refresh = '24h'"),
        rotate("relay_command", "password_command = ['cat', 'PATH']\npassword_refresh = '1s'"),
    );
}

/// PgBouncer denies a login with the code that it has for every error.
#[tokio::test]
#[cfg(unix)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_password_that_pgbouncer_denies_is_read_again() {
    use std::{os::unix::fs::MetadataExt, time::Duration};

    // The verifiers of "first" and "second", with one iteration. An unoptimized build needs so long for the usual 4,096 that
    // logins time out on a busy machine.
    const FIRST: &str = "SCRAM-SHA-256$1:c2FsdA==$b6blYIadMDWG7OHeycu2fM2fzcepSqCnWWcZQLZa1Ws=:8rFMvdTpC1IBSuIoEjXZONv51WECKAhffkKWGIIlQ8A=";
    const SECOND: &str = "SCRAM-SHA-256$1:c2FsdA==$kYR31404pO5gfdxTgu3sFpjQFyhGGbk6aldruYqmVEc=:d7l6qKFIj23048hVzZLLxAccKYPFxa3jsno+20bnBUA=";

    crate::keylane::on_postgres("relay_bouncer", async |url| {
        let (mut stream, folder) = (Stream::new().await, File::new("bouncer"));
        let (server, database) = url.rsplit(':').next().unwrap().split_once('/').unwrap();
        let port = keylane_testkit::reserve_port();
        // It refuses to run as root.
        let user = if fs::metadata(&folder.0).unwrap().uid() == 0 { "user = nobody" } else { "" };
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\n\
             ignore_startup_parameters = extra_float_digits\n{user}\n"
        );
        fs::write(folder.0.join("settings"), settings).unwrap();
        let start = async |verifier: &str| {
            fs::write(folder.0.join("users"), format!("\"postgres\" \"{verifier}\"\n")).unwrap();
            let mut command = tokio::process::Command::new("sh");
            command.args(["-c", "PATH=$PATH:/usr/sbin exec pgbouncer --quiet settings"]);
            let mut pooler = command.current_dir(&folder.0).kill_on_drop(true).spawn().unwrap();
            while tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                assert_eq!(pooler.try_wait().unwrap(), None, "PgBouncer has exited");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            pooler
        };
        let (mut pooler, path) = (start(FIRST).await, folder.0.join("password"));
        fs::write(&path, "first").unwrap();
        let access = format!(
            "database_url = 'postgres://postgres@127.0.0.1:{port}/{database}'\n\
             password_file = '{}'\npassword_refresh = '24h'",
            path.display()
        );
        let file = Settings::new("bouncer", &stream.settings(&access));
        file.printed(&["migrate"]).await;
        let mut relay = file.start().await;
        pooler.kill().await.unwrap();
        let _pooler = start(SECOND).await;
        relay.says("the database rejects new connections").await;
        fs::write(&path, "second").unwrap();
        stream.flows(url, 0..3).await;
    })
    .await;
}

#[tokio::test]
#[cfg(feature = "kafka-ssl")]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_slow_kafka_token_is_read_again_after_it_has_expired() {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};

    use super::{away::BROKER, broker, stage};
    use crate::keylane::{on_postgres, url as variable};

    let (_shared, folder) = (BROKER.read().await, File::new("token"));
    let path = folder.0.join("token");
    // The broker of the tests accepts unsigned tokens.
    let write_token = |expiry: u64| {
        let claims = format!(r#"{{"sub":"keylane","exp":{expiry}}}"#);
        fs::write(
            &path,
            [r#"{"alg":"none"}"#, &claims, ""].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join("."),
        )
        .unwrap();
    };
    on_postgres("relay_token", async |url| {
        let topic = broker::topic().await;
        let secure = format!(
            "{}'\npatience = '2s'\nproperties.'ssl.ca.location' = '{}'\n[relay.kafka_token]\npassword_refresh = '1s'\npassword_command = ['sh', '-c', 'sleep 4; cat {}'] #",
            variable("KEYLANE_TEST_KAFKA_TLS"),
            variable("KEYLANE_TEST_KAFKA_CA"),
            path.display()
        );
        let file = Settings::new("token", &stage::settings(url, &[("t", &topic)]).replace(&broker::address(), &secure));
        write_token(1);
        file.printed(&["migrate"]).await;
        let mut relay = file.start_with_all_signals().await;
        stage::Producer::connect(url).await.schedule("t", 2, 0, 3).await;
        relay.says("TargetUnavailable").await;
        write_token(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600);
        broker::arrived(&topic, 6).await;
        file.printed(&["relay", "--check"]).await;
    })
    .await;
}
