//! An ejected replica whose new connections hang, while its open ones work.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use keylane::{HandlerError, Outbox, Signal, admin::InstanceState};
use sqlx::postgres::PgPoolOptions;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::{
    ledger::{Ledger, placed},
    recorder::{bounded, eventually},
    stage::Stage,
    target::PostgresTarget,
};

#[derive(Default)]
struct Proxy {
    hangs: AtomicBool,
    unanswered: AtomicUsize,
}

impl Proxy {
    async fn serve(self: Arc<Self>, listener: TcpListener, server: (String, u16)) {
        let mut hanging = Vec::new();
        while let Ok((mut client, _)) = listener.accept().await {
            if self.hangs.load(Relaxed) {
                self.unanswered.fetch_add(1, Relaxed);
                hanging.push(client);
                continue;
            }
            let mut server = TcpStream::connect(&server).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn postgres_an_ejected_replica_leaves_reports_and_schedules_without_new_connections() {
    let mut stage = Stage::<PostgresTarget>::open().await.unwrap();
    stage.config.delivery.poll_interval = Duration::from_millis(500);
    // Notifications are sent in the background, over a connection of their own.
    stage.config.database.notifications = false;
    stage.config.schedule.route_refresh = Duration::from_secs(2);
    let (ledger, proxy, options) = (Ledger::default(), Arc::<Proxy>::default(), stage.pool.connect_options());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxied = (*options).clone().host("127.0.0.1").port(listener.local_addr().unwrap().port());
    tokio::spawn(Arc::clone(&proxy).serve(listener, (options.get_host().to_owned(), options.get_port())));

    let (peer, peer_running) = stage.run([ledger.keeper("mailer")]).await;
    let builder =
        Outbox::builder(PgPoolOptions::new().connect_lazy_with(proxied)).config(stage.config.clone());
    let failing = ledger.handler("mailer", |_, _| Err(HandlerError::new("no route to host")));
    let sick = builder.observer(stage.signals.clone()).handler(failing).build().await.unwrap();
    let running = sick.start().await.unwrap();
    let mut number = 0;
    let mut request = async |outbox: &Outbox<sqlx::Postgres>| {
        number += 1;
        stage.schedule(outbox, &[placed(&format!("order-{number}"), 1)]).await;
        sleep(Duration::from_millis(200)).await;
    };
    bounded("the ejection", async {
        while stage.signals.count(|signal| matches!(signal, Signal::Ejected { .. })) == 0 {
            request(&peer).await;
            let failed = stage.signals.count(|signal| matches!(signal, Signal::RecordFailed { .. }));
            proxy.hangs.store(failed >= 4, Relaxed);
        }
    })
    .await;

    let is_out = async || {
        let worker = peer.admin().overview().await.unwrap().troubled.pop();
        worker.filter(|worker| worker.ejected && !worker.instance.state.is_live())
    };
    assert_eq!(eventually("the report of the ejection", is_out).await.instance.state, InstanceState::Stopped);
    for _ in 0..25 {
        request(&sick).await;
    }
    let failed = |signal: &Signal| matches!(signal, Signal::StoreFailed { .. });
    assert_eq!((proxy.unanswered.load(Relaxed), stage.signals.count(failed)), (0, 0));
    running.shutdown().await;
    peer_running.shutdown().await;
    stage.erase().await;
}
