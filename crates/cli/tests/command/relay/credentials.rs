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
