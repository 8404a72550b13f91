//! Request, outbox, relay, Kafka, consumer and inbox, under faults. `KEYLANE_CHAIN_SEED` selects the plan.
//!
//! The client's own log of requests is compared with the table of effects and the dead-letter topic.

mod services;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{Router, extract::Path, routing::post};
use fastrand::Rng;
use http::StatusCode;
use keylane_inbox::Inbox;
use keylane_testkit::{tables, url};
use rdkafka::Message as _;
use sqlx::PgPool;
use tokio::time::sleep;

use self::services::{member, outbox, request, serve, shop};
use crate::{
    away::{Away, BROKER},
    broker,
    database::POSTGRES,
    proxy::{Link, Proxy},
    stage::{Worker, bounded},
};

const TABLES: &str = "CREATE TABLE orders (name text PRIMARY KEY); \
    CREATE TABLE effects (position bigserial, name text REFERENCES orders INITIALLY DEFERRED)";

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillConsumer,
    KillRelay,
    Rebalance,
    Broker,
    Target,
    Database(Link),
}

fn key_of(name: &str) -> &str {
    name.split('-').next().unwrap()
}

fn is_sound(name: &str) -> bool {
    name.ends_with("sound")
}

struct Client {
    shop: String,
    rng: Rng,
    /// The acknowledged orders, named `KEY-NUMBER-KIND`.
    log: Vec<String>,
}

impl Client {
    async fn order(&mut self, key: u32, kind: &str) {
        let name = format!("{key}-{}-{kind}", self.log.len());
        while request(&self.shop, &name).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
        self.log.push(name);
        sleep(Duration::from_millis(20)).await;
    }

    /// The handler rejects an `invalid` order, the target a `declined` one, and the database the commit of an `orphan`.
    async fn order_until(&mut self, is_over: &AtomicBool) {
        while !is_over.load(SeqCst) {
            let kind = ["invalid", "declined", "orphan"].get(self.rng.usize(..200)).unwrap_or(&"sound");
            let key = self.rng.u32(..60);
            bounded(self.order(key, kind)).await;
        }
    }
}

async fn start_relay(told: [&str; 4]) -> Worker {
    let mut relay = Worker::start("chain::services::relay", &told);
    relay.says("started").await;
    relay
}

/// Returns the processes that are running at the end.
async fn inflict(mut rng: Rng, told: [&str; 4], database: &Proxy, is_down: &AtomicBool) -> Vec<Worker> {
    use Fault::*;
    let start_consumer = || Worker::start("chain::services::consumer", &told);
    let (mut consumers, mut relay) = (vec![start_consumer(), start_consumer()], start_relay(told).await);
    let mut plan = [KillConsumer, KillRelay, Rebalance, Target, Database(Link::Down)].repeat(2);
    plan.extend([Broker, Database(Link::Frozen)]);
    rng.shuffle(&mut plan);
    for fault in plan {
        sleep(Duration::from_millis(rng.u64(2000..6000))).await;
        let length = Duration::from_millis(rng.u64(3000..8000));
        eprintln!("{fault:?}");
        match fault {
            KillConsumer => std::mem::replace(&mut consumers[rng.usize(..2)], start_consumer()).kill().await,
            KillRelay => {
                relay.kill().await;
                relay = start_relay(told).await;
            }
            Rebalance => {
                let third = member(told);
                sleep(length).await;
                third.shutdown().await;
            }
            Broker => Away::kill().await.end().await,
            Target => {
                is_down.store(true, SeqCst);
                sleep(length).await;
                is_down.store(false, SeqCst);
            }
            Database(link) => {
                database.set(link);
                sleep(length).await;
                database.set(Link::Up);
            }
        }
    }
    consumers.push(relay);
    consumers
}

/// The effects in the order in which they were written, and the dead letters.
async fn results(pool: &PgPool, dead: &str) -> (Vec<String>, BTreeSet<String>) {
    let effects = sqlx::query_scalar("SELECT name FROM effects ORDER BY position").fetch_all(pool).await;
    let letters = broker::read(dead).await.into_iter();
    (
        effects.unwrap(),
        letters.map(|letter| serde_json::from_slice(letter.payload().unwrap()).unwrap()).collect(),
    )
}

async fn have_ended(orders: &[String], pool: &PgPool, dead: &str) -> bool {
    let (effects, mut ended) = results(pool, dead).await;
    ended.extend(effects);
    orders.iter().all(|name| ended.contains(name))
}

/// Sends duplicates, as a relay does after a crash. The faults alone do not always redeliver a dead letter.
async fn repeat_bad_orders(topic: &str) {
    for message in broker::read(topic).await {
        if !is_sound(serde_json::from_slice(message.payload().unwrap()).unwrap()) {
            broker::copy(&message, topic).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn each_order_has_one_effect_in_order_and_only_bad_ones_become_dead_letters() {
    let _alone = BROKER.write().await;
    let seed = std::env::var("KEYLANE_CHAIN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut rng, schema, proxy) = (Rng::with_seed(seed), tables::prefix("chain"), Proxy::to(POSTGRES).await);
    let in_schema = |url: &str| {
        format!("{url}{}options[search_path]={schema}", if url.contains('?') { '&' } else { '?' })
    };
    let (pool, database) = (PgPool::connect_lazy(&in_schema(&url(POSTGRES))).unwrap(), in_schema(&proxy.url));
    tables::execute(&pool, &schema, &format!("CREATE SCHEMA {schema}; {TABLES}")).await.unwrap();
    let (topic, dead) = (broker::topic().await, broker::topic_of(1).await);
    let outbox = outbox(&database, &topic).await;
    outbox.migrate().await.unwrap();
    Inbox::new(pool.clone()).migrate().await.unwrap();

    let (is_down, is_over) = (Arc::new(AtomicBool::new(false)), AtomicBool::new(false));
    let flag = Arc::clone(&is_down);
    // An outage and a bad order look the same to the handler.
    let respond = move |Path(name): Path<String>| {
        let fails = flag.load(SeqCst) || name.ends_with("declined");
        async move { if fails { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK } }
    };
    let target = serve(Router::new().route("/{name}", post(respond))).await;
    let mut client = Client { shop: serve(shop(outbox)).await, rng: rng.fork(), log: Vec::new() };
    let ((), processes) = tokio::join!(client.order_until(&is_over), async {
        let processes = inflict(rng, [&database, &topic, &dead, &target], &proxy, &is_down).await;
        is_over.store(true, SeqCst);
        processes
    });

    // The last bad orders need sound ones as evidence.
    let planned = client.log.len();
    bounded(async {
        while !have_ended(&client.log[..planned], &pool, &dead).await {
            for key in 100..150 {
                client.order(key, "sound").await;
            }
        }
        while !have_ended(&client.log, &pool, &dead).await {
            sleep(Duration::from_millis(500)).await;
        }
        repeat_bad_orders(&topic).await;
        broker::until_committed(&topic, &topic, broker::read(&topic).await.len()).await;
    })
    .await;
    futures::future::join_all(processes.into_iter().map(Worker::kill)).await;

    let (mut effects, letters) = results(&pool, &dead).await;
    let (mut sound, bad): (Vec<_>, Vec<_>) = client.log.into_iter().partition(|name| is_sound(name));
    println!(
        "seed {seed}: {} sound orders, {} bad ones, {} dead letters",
        sound.len(),
        bad.len(),
        letters.len()
    );
    assert!(!bad.is_empty());
    assert_eq!(letters, bad.into_iter().collect());
    // The sort is stable, so it keeps the order within each key.
    for names in [&mut effects, &mut sound] {
        names.sort_by(|one, other| key_of(one).cmp(key_of(other)));
    }
    assert_eq!(effects, sound);
    tables::execute(&pool, &schema, "DROP SCHEMA {} CASCADE").await.unwrap();
}
