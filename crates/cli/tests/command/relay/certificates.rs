//! Database certificates that are renewed under a running relay and dashboard.

use std::fs;

use tokio::process::Command;

use super::{process::Settings, stream::Stream};
use crate::{dashboard, server::Server};

async fn run_in_folder(server: &Server, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(&server.folder).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Writes `NAME.pem` and `NAME.key` for the server. The certificate is its own authority.
async fn issue(server: &Server, name: &str) {
    let script = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}-$$ -keyout {name}.key \
           -out {name}.pem -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE
         [ ! -d data/pg ] || chown --reference=data/pg {name}.key"
    );
    run_in_folder(server, &script).await;
}

/// Gives the clients the new files of one side, each in one step. Rewriting the others too could make a client drop what it
/// has read just before the test removes the files.
async fn distribute(server: &Server, side: &str) {
    let files = if side == "client" { "client.pem client.key" } else { "server.pem" };
    let script =
        format!("mkdir -p app; for file in {files}; do cp $file app/new; mv app/new app/$file; done");
    run_in_folder(server, &script).await;
}

/// Creates a user who needs a client certificate, and returns its URL.
async fn require_certificates(server: &Server, hosts: &str) -> String {
    let folder = server.folder.display();
    if server.url().starts_with("postgres") {
        server.sql("CREATE USER app SUPERUSER").await;
        let settings = format!(
            "ssl = on\nssl_cert_file = '{folder}/server.pem'\nssl_key_file = '{folder}/server.key'\n\
             ssl_ca_file = '{folder}/client.pem'\n"
        );
        fs::write(server.folder.join("data/pg/postgresql.auto.conf"), settings).unwrap();
        let access = "host all postgres all trust\nhostssl all app all trust clientcert=verify-ca\n";
        fs::write(server.folder.join("data/pg/pg_hba.conf"), access).unwrap();
        return format!(
            "postgres://app@{hosts}/postgres?sslmode=verify-full&sslrootcert={folder}/app/server.pem\
             &sslcert={folder}/app/client.pem&sslkey={folder}/app/client.key"
        );
    }
    server.sql("CREATE USER app REQUIRE X509; GRANT ALL ON keylane_test.* TO app").await;
    let options = format!(
        "--ssl-cert={folder}/server.pem\n--ssl-key={folder}/server.key\n--ssl-ca={folder}/client.pem\n"
    );
    fs::write(server.folder.join("mariadb/options"), options).unwrap();
    format!(
        "mysql://app@{hosts}/keylane_test?ssl-mode=VERIFY_IDENTITY&ssl-ca={folder}/app/server.pem\
         &ssl-cert={folder}/app/client.pem&ssl-key={folder}/app/client.key"
    )
}

/// With several hosts, each process watches the primary on a connection of its own.
async fn await_watchers(server: &Server, hosts: usize) {
    if hosts > 1 {
        let watch = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'SELECT CASE WHEN current_setting%'";
        let are_watching = async || (server.sql(watch).await.len() == 2).then_some(());
        keylane_testkit::outbox::recorder::eventually("both to watch the primary", are_watching).await;
    }
}

async fn renew(name: &'static str, port_base: u16, hosts: usize) {
    let (server, mut stream) = (Server::start(name, port_base).await, Stream::new().await);
    let url = require_certificates(&server, &vec![server.address(); hosts].join(",")).await;
    tokio::join!(issue(&server, "server"), issue(&server, "client"));
    distribute(&server, "server").await;
    distribute(&server, "client").await;
    server.run("restart").await;
    let file = Settings::new("certificates", &stream.settings(&format!("database_url = '{url}'")));
    file.printed(&["migrate"]).await;
    let (mut relay, dashboard) = (file.start().await, dashboard::Server::start(&url, &[], None).await);
    stream.flows(&server.url(), 0..3).await;
    dashboard.responds("", "GET /records?state=held", "No records").await;

    for (side, cause, numbers) in [("client", "UnknownCA", 3..6), ("server", "UnknownIssuer", 6..9)] {
        issue(&server, side).await;
        server.run("restart").await;
        relay.says(cause).await;
        relay.catch_up();
        run_in_folder(&server, &format!("head -c 200 {side}.pem >app/{side}.pem")).await;
        relay.says("error occurred while attempting to establish a TLS connection").await;
        distribute(&server, side).await;
        stream.flows(&server.url(), numbers).await;
        dashboard.responds("", "GET /records?state=held", "No records").await;
    }
    // The connections so far may have begun before the last renewal, so that the relay has yet to notice it.
    server.run("restart").await;
    stream.flows(&server.url(), 9..12).await;
    // Files that have been read are no longer needed.
    await_watchers(&server, hosts).await;
    run_in_folder(&server, "rm app/*").await;
    server.run("restart").await;
    stream.flows(&server.url(), 12..15).await;
    await_watchers(&server, hosts).await;
    relay.signal("TERM").await;
    assert_eq!(relay.ended().await, Some(0));
    assert_eq!(server.sql("SELECT record_key FROM outbox_record").await, [""; 0]);
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn renewed_certificates_are_read_on_postgres() {
    renew("pg", 18_760, 1).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn renewed_certificates_are_read_with_several_hosts() {
    renew("pg", 18_763, 2).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn renewed_certificates_are_read_on_mariadb() {
    renew("mariadb", 18_766, 1).await;
}

/// RDS asks for an IAM token in the same way as this plugin of MariaDB's own tests.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_token_is_sent_in_cleartext_only_to_a_verified_server() {
    let (server, mut stream) = (Server::start("mariadb", 18_769).await, Stream::new().await);
    issue(&server, "server").await;
    // Installing the package would install a system service too.
    let install = "apt-get download mariadb-test
        dpkg-deb --fsys-tarfile mariadb-test_*.deb | tar -xO --wildcards '*/auth_test_plugin.so' >auth_test_plugin.so
        printf '%s\n' --plugin-dir=$PWD --plugin-load-add=auth_test_plugin --plugin-maturity=unknown \
          --ssl-cert=$PWD/server.pem --ssl-key=$PWD/server.key >mariadb/options";
    run_in_folder(&server, install).await;
    server.run("restart").await;
    server.sql("CREATE USER app; GRANT ALL ON keylane_test.* TO app").await;
    let issue_token = async |part: &str| {
        let token = part.repeat(90);
        fs::write(server.folder.join("token"), &token).unwrap();
        server
            .sql(&format!(
                "ALTER USER app IDENTIFIED VIA cleartext_plugin_server USING '{token}'; KILL USER app"
            ))
            .await;
    };
    issue_token("first=%2F&").await;
    let (folder, address) = (server.folder.display(), server.address());
    let settings = |mode: &str| {
        let url = format!("mysql://app@{address}/keylane_test?ssl-mode={mode}&ssl-ca={folder}/server.pem");
        Settings::new(
            "token",
            &stream.settings(&format!("database_url = '{url}'\npassword_file = '{folder}/token'")),
        )
    };
    for mode in ["DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA"] {
        for command in [&["doctor"][..], &["relay", "--check"], &["migrate"], &["relay"]] {
            let output = settings(mode).run(command).await;
            let said = format!("{output:?}");
            assert!(
                !output.status.success() && said.contains("VERIFY_IDENTITY") && !said.contains("first="),
                "{said}"
            );
        }
    }
    let file = settings("VERIFY_IDENTITY");
    file.printed(&["migrate"]).await;
    let _relay = file.start().await;
    stream.flows(&server.url(), 0..3).await;
    issue_token("later=%2F&").await;
    stream.flows(&server.url(), 3..6).await;
}
