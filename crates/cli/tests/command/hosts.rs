//! The forms of a URL with several hosts.

use keylane::failover::Hosts;
use keylane_testkit::outbox::recorder::eventually;
use sqlx::{AssertSqlSafe, MySql, MySqlPool, Postgres, pool::PoolOptions};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{
    keylane::{on_mariadb, on_postgres},
    relay::process::Settings,
};

#[test]
fn every_form_of_a_host_list_is_read() {
    for (rest, expected) in [
        ("u:p,%40:@a:1,b,[::1]:3,[::2]/db", "[a:1, b:5432, [::1]:3, [::2]:5432]"),
        ("/db?host=a,b&port=1,2", "[a:1, b:2]"),
        ("u@/db?host=a&port=1&host=b&port=2", "[a:1, b:2]"),
        ("/db?host=a:1&host=b:2", "[a:1, b:2]"),
        ("/db?host=a%2C::1&port=7", "[a:7, [::1]:7]"),
        ("/db?host=a,b&port=,2", "[a:5432, b:2]"),
        ("x:9/db?host=a,b", "[a:9, b:9]"),
        ("a:1,b:2?port=3", "[a:3, b:3]"),
        ("a:1,b:2?hostaddr=127.0.0.1,::1", "[127.0.0.1:1, [::1]:2]"),
        ("%2Frun%2Fpg:1,b:2/db?target_session_attrs=any", "[/run/pg:1, b:2]"),
        ("/db?host=/run/a:b,c&port=1", "[/run/a:b:1, c:1]"),
        ("x:9/db?host=a", "[a:9]"),
    ] {
        let hosts: Hosts<Postgres> = format!("postgres://{rest}").parse().expect(rest);
        assert_eq!(format!("{hosts:?}"), expected, "{rest}");
    }
    let hosts: Hosts<MySql> =
        "mysql://u:p%2F@[::1]:1,b/db?connect_timeout=2&ssl-mode=REQUIRED".parse().unwrap();
    assert_eq!(format!("{hosts:?}"), "[[::1]:1, b:3306]");
    assert_eq!(hosts.first().url(), "mysql://u:p%2F@[::1]:1/db?ssl-mode=REQUIRED");
    assert_eq!(hosts.first().options.get_host(), "::1");
}

#[test]
fn a_malformed_host_list_is_rejected_without_its_password() {
    for (rest, expected) in [
        ("a,,b", "host 2 must be a name"),
        ("a,b:65536", "host 2 must have a port"),
        ("/?host=a,b%2Fother%3F", "host 2 must be a name"),
        ("a,b,c?port=1,2", "3 hosts and 2 ports"),
        ("a,b?target_session_attrs=standby", "needs the primary"),
        ("a,b?connect_timeout=0", "from 1 to 3600"),
        (&["a"; 17].join(","), "17 hosts, but the limit is 16"),
    ] {
        let error =
            format!("postgres://u:hunter2@{rest}").parse::<Hosts<Postgres>>().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{rest}: {error}");
    }
    assert!("mysql://a,b?socket=/s".parse::<Hosts<MySql>>().unwrap_err().to_string().contains("socket"));
    assert!("postgres://a,b".parse::<Hosts<MySql>>().unwrap_err().to_string().contains("mysql://"));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn two_hosts_may_be_one_server() {
    on_postgres("hosts", async |url| {
        let address = url.split(['@', '/']).nth(3).unwrap();
        let url = url.replace('@', &format!("@{address},")) + "?connect_timeout=60";
        let file = Settings::new("hosts", "");
        let done = file.run(&["--database-url", &url, "migrate"]).await;
        assert!(done.status.success() && done.stderr.is_empty(), "{done:?}");
        let done =
            file.run(&["--database-url", &url.replace("postgres@", "nobody:hunter2@"), "status"]).await;
        let error = String::from_utf8(done.stderr).unwrap();
        assert!(error.contains("every host rejects") && !error.contains("hunter2"), "{error}");
    })
    .await;
}

/// Dropping the future cuts all connections.
async fn forward(listener: TcpListener, to: String) {
    let mut connections = JoinSet::new();
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut server = TcpStream::connect(&to).await.unwrap();
        connections.spawn(async move { copy_bidirectional(&mut client, &mut server).await });
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_pool_moves_with_its_rotated_password() {
    on_mariadb("rotated", async |url| {
        let root = MySqlPool::connect_lazy(url).unwrap();
        let execute = async |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).execute(&root).await.unwrap();
        let (address, database) = url.split_once('@').unwrap().1.split_once('/').unwrap();
        let user = "keylane_rotated@'127.0.0.1'";
        execute(format!("GRANT SELECT ON {database}.* TO {user} IDENTIFIED BY 'old'")).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let first = listener.local_addr().unwrap();
        let forwarding = tokio::spawn(forward(listener, address.to_owned()));
        let url = format!("mysql://keylane_rotated:old@{first},{address}/{database}?connect_timeout=60");
        let pool = url.parse::<Hosts<MySql>>().unwrap().connect(PoolOptions::new()).await.unwrap();
        assert_eq!(pool.connect_options().get_port(), first.port());

        execute(format!("ALTER USER {user} IDENTIFIED BY 'new'")).await;
        pool.set_connect_options((*pool.connect_options()).clone().password("new"));
        forwarding.abort();
        eventually("the move", async || (pool.connect_options().get_port() != first.port()).then_some(()))
            .await;
        sqlx::raw_sql("SELECT 1").execute(&pool).await.unwrap();
        pool.close().await;
        execute(format!("DROP USER {user}")).await;
    })
    .await;
}

#[tokio::test]
#[cfg(unix)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_url_with_a_user_and_no_host_reaches_a_unix_socket() {
    let server = crate::server::Server::start("pg", 18_777).await;
    let (folder, address) = (server.folder.join("data/pg"), server.address());
    server.sql("CREATE USER app SUPERUSER PASSWORD 'a+b&c@d'").await;
    std::fs::write(folder.join("pg_hba.conf"), "local all app password\nhost all postgres all trust\n")
        .unwrap();
    let (folder, port) = (folder.display(), address.rsplit(':').next().unwrap());
    server.sql(&format!("ALTER SYSTEM SET unix_socket_directories = '{folder}'")).await;
    server.run("restart").await;
    for rest in [
        format!("/postgres?host={folder}&port={port}"),
        format!(":{port}/postgres?host={folder}"),
        format!(":{port}/postgres?host={folder}&target_session_attrs=read-write"),
    ] {
        let url = format!("postgres://app:a+b&c%40d@{rest}");
        crate::scene::Shell::new(&url).run("keylane migrate && keylane status").await.has(0, "up to date");
        keylane::Outbox::<sqlx::Postgres>::from_url(url).build().await.unwrap().check().await.unwrap();
    }
}
