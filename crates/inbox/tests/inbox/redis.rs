//! Deduplication in Redis.

use std::time::Duration;

use keylane_inbox::{
    Once, RedisInbox, RedisInboxError,
    redis_client::{
        Client,
        aio::{ConnectionManager, ConnectionManagerConfig},
    },
};
use tokio::{sync::Notify, time::sleep};

const LEASE: Duration = Duration::from_secs(3);

async fn inbox() -> (RedisInbox, String) {
    let client = Client::open(std::env::var("KEYLANE_TEST_REDIS_URL").unwrap()).unwrap();
    let config = ConnectionManagerConfig::new().set_response_timeout(None).set_connection_timeout(None);
    let connection = ConnectionManager::new_with_config(client, config).await.unwrap();
    (RedisInbox::new(connection).lease(LEASE).unwrap(), uuid::Uuid::now_v7().to_string())
}

async fn succeed() -> Result<(), &'static str> {
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn only_a_success_is_remembered_per_group_until_the_retention_ends() {
    let (inbox, id) = inbox().await;
    assert!(inbox.clone().retention(Duration::ZERO).is_err());
    let (inbox, first) = (inbox.retention(LEASE).unwrap(), format!("b:{id}"));
    let failed = inbox.process(&first, "a", async || Err::<(), _>("declined")).await;
    assert!(matches!(failed, Err(RedisInboxError::Work("declined"))));
    assert_eq!(inbox.process(&first, "a", succeed).await.unwrap(), Once::Done(()));
    assert_eq!(inbox.process(&first, "a", succeed).await.unwrap(), Once::Seen);
    assert_eq!(inbox.process(&id, "a:b", succeed).await.unwrap(), Once::Done(()));
    sleep(LEASE + LEASE / 10).await;
    assert_eq!(inbox.process(&first, "a", succeed).await.unwrap(), Once::Done(()));
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn slow_work_keeps_its_lease() {
    let (inbox, id) = inbox().await;
    let duplicate = async || {
        sleep(LEASE + LEASE / 3).await;
        inbox.process(&id, "mail", succeed).await
    };
    let result = inbox.process(&id, "mail", duplicate).await;
    assert!(matches!(result, Err(RedisInboxError::Work(RedisInboxError::InProgress { .. }))), "{result:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_stalled_consumer_loses_the_message_and_overwrites_nothing() {
    let ((inbox, id), started) = (inbox().await, Notify::new());
    let mut stalled = Box::pin(inbox.process(&id, "mail", async || {
        started.notify_one();
        sleep(10 * LEASE).await;
        succeed().await
    }));
    tokio::select! {
        result = &mut stalled => panic!("{result:?}"),
        () = started.notified() => {}
    }
    sleep(LEASE + LEASE / 10).await;
    assert_eq!(inbox.process(&id, "mail", succeed).await.unwrap(), Once::Done(()));
    assert!(matches!(stalled.await, Err(RedisInboxError::Lost)));
    assert_eq!(inbox.process(&id, "mail", succeed).await.unwrap(), Once::Seen);
}

/// Other tests share the server, so a relay answers the scripts of its first connection as a replica would.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_demoted_primary_is_left() {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
        net::{TcpListener, TcpStream},
    };
    let url = std::env::var("KEYLANE_TEST_REDIS_URL").unwrap();
    let server = Client::open(url).unwrap().get_connection_info().addr().to_string();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::open(format!("redis://{}", listener.local_addr().unwrap())).unwrap();
    tokio::spawn(async move {
        let (mut first, mut redis) = (listener.accept().await?.0, TcpStream::connect(&server).await?);
        let (mut request, mut reply) = ([0; 4096], [0; 4096]);
        loop {
            tokio::select! {
                Ok(length @ 1..) = first.read(&mut request) => match request[..length].windows(7).any(|word| word == b"EVALSHA") {
                    true => first.write_all(b"-READONLY You can't write against a read only replica.\r\n").await?,
                    false => redis.write_all(&request[..length]).await?,
                },
                length = redis.read(&mut reply) => match length? {
                    0 => break drop(first),
                    length => first.write_all(&reply[..length]).await?,
                },
            }
        }
        copy_bidirectional(&mut listener.accept().await?.0, &mut TcpStream::connect(&server).await?).await
    });
    let (inbox, id) =
        (RedisInbox::new(ConnectionManager::new(client).await.unwrap()), uuid::Uuid::now_v7().to_string());
    let mut failures = 0;
    while let Err(error) = inbox.process(&id, "a", succeed).await {
        failures += 1;
        assert!(failures < 50, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(failures > 0);
}
