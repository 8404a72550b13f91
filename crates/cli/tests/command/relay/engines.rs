//! The CLI on real clusters, which `dev/full.d/engines` starts.

use std::time::Duration;

use keylane_testkit::outbox::recorder::eventually;
use tokio::process::Command;

use super::{process::Settings, stream::Stream};
use crate::{keylane::url, server::sql};

struct Cluster {
    name: &'static str,
    /// A proxy that follows the primary.
    proxy: String,
    /// One URL with every node.
    hosts: String,
}

impl Cluster {
    /// With an empty database of its own.
    async fn new(name: &'static str) -> Self {
        let [shared, nodes] =
            ["URL", "NODES"].map(|end| url(&format!("KEYLANE_TEST_{}_{end}", name.to_uppercase())));
        sql(&shared, "DROP DATABASE IF EXISTS keylane_command").await;
        sql(&shared, "CREATE DATABASE keylane_command").await;
        let proxy = format!("{}/keylane_command", shared.rsplit_once('/').unwrap().0);
        let address = |url: &str| url.split(['@', '/']).nth(3).unwrap().to_owned();
        let hosts = proxy.replace(&address(&proxy), &Vec::from_iter(nodes.split(' ').map(address)).join(","));
        Self { name, proxy, hosts }
    }

    async fn is_followed(&self) {
        let mut stream = Stream::new().await;
        let file = Settings::new(self.name, &stream.settings(&format!("database_url = '{}'", self.hosts)));
        file.printed(&["migrate"]).await;
        file.printed(&["certify"]).await;
        let mut relay = file.start().await;
        stream.flows(&self.proxy, 0..5).await;
        let switch =
            Command::new(url("KEYLANE_SERVICES_COMMAND")).args(["switch-primary", self.name]).status();
        assert!(switch.await.unwrap().success());
        relay.says("the primary has moved").await;
        stream.flows(&self.proxy, 5..10).await;
    }

    /// Only the settings can reveal the fault, because the proxy leads to one node.
    async fn fails_after(&self, fault: &str, repair: &str) {
        sql(&self.proxy, fault).await;
        let report = certify(&self.proxy).await;
        sql(&self.proxy, repair).await;
        assert!(report.contains("BAD      server") && report.ends_with("Not certified.\n"), "{report}");
    }
}

async fn certify(url: &str) -> String {
    let done = Settings::new("engines", "").run(&["certify", "--database-url", url]).await;
    let report = String::from_utf8(done.stdout).unwrap();
    eprintln!("{report}");
    report
}

#[tokio::test]
#[ignore = "needs a cluster: dev/full.d/engines"]
async fn patroni_is_certified_and_followed() {
    Cluster::new("patroni").await.is_followed().await;
}

#[tokio::test]
#[ignore = "needs a cluster: dev/full.d/engines"]
async fn mgr_is_certified_and_followed_with_one_primary() {
    let cluster = Cluster::new("mgr").await;
    cluster.is_followed().await;
    let [fault, repair] =
        ["multi", "single"].map(|mode| format!("SELECT group_replication_switch_to_{mode}_primary_mode()"));
    cluster.fails_after(&fault, &repair).await;
    // The group has elected a primary again. The proxy needs two health checks to follow, and later tests use it.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let is_writable = async || sql(&cluster.proxy, "SELECT CAST(@@super_read_only AS CHAR)").await == ["0"];
    eventually("a writable node behind the proxy", async || is_writable().await.then_some(())).await;
}

#[tokio::test]
#[ignore = "needs a cluster: dev/full.d/engines"]
async fn galera_is_certified_with_one_writer() {
    let cluster = Cluster::new("galera").await;
    assert!(certify(&cluster.proxy).await.ends_with("Certified.\n"));
    let report = certify(&cluster.hosts).await;
    assert!(report.contains("BAD      one-writer") && report.contains("BAD      claims"));
    let [fault, repair] =
        ["ON", "OFF"].map(|value| format!("SET GLOBAL wsrep_auto_increment_control = {value}"));
    cluster.fails_after(&fault, &repair).await;
}

#[tokio::test]
#[ignore = "needs a cluster: dev/full.d/engines"]
async fn seekdb_is_certified() {
    assert!(certify(&url("KEYLANE_TEST_SEEKDB_URL")).await.ends_with("Certified.\n"));
}
