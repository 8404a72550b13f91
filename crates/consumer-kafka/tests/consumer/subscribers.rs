//! Handlers that subscribe to a dead-letter topic which several topics share.

use keylane_consumer::{ConsumerBuilder, HandlerError, Message, MessageHandler, RecordTypes};

use crate::{
    broker,
    scene::{Scene, Script},
    stage::{Effects, bounded},
};

/// Gives a script a type of its own, as each handler of a service has.
#[derive(Clone)]
struct Distinct<const N: u8>(Script);

impl<const N: u8> MessageHandler for Distinct<N> {
    async fn handle(&self, message: &Message) -> Result<(), HandlerError> {
        self.0.handle(message).await
    }

    fn record_types(&self) -> RecordTypes {
        self.0.record_types()
    }
}

/// A service whose dead letters are one order and one refund.
struct Billing {
    scene: Scene,
    refunds: String,
    effects: Effects,
    bill: Distinct<0>,
    refund: Distinct<1>,
}

impl Billing {
    async fn new(bill: Script) -> Self {
        let (scene, refunds, effects) = tokio::join!(Scene::new(), broker::topic_of(1), Effects::new());
        let buggy = Script::new(|_| Err(HandlerError::permanent("no such account")));
        let mut builder = scene.builder(|config| config);
        for (topic, name) in [(&scene.topic, "order"), (&refunds, "refund")] {
            let headers = [("ce_specversion", "1.0"), ("ce_id", name), ("ce_source", "/"), ("ce_type", name)];
            broker::send_raw(topic, &headers, Some(name)).await;
            builder = builder.claimed(topic, effects.inbox.clone(), buggy.clone());
        }
        let billing =
            Self { scene, refunds, effects, bill: Distinct(bill), refund: Distinct(Script::accepting()) };
        billing.consume(builder, &[&billing.scene.topic, &billing.refunds], 1).await;
        billing
    }

    fn service(&self) -> ConsumerBuilder {
        let builder = self.scene.builder(|config| config);
        let builder = builder.claimed(&self.scene.topic, self.effects.inbox.clone(), self.bill.clone());
        builder.claimed(&self.refunds, self.effects.inbox.clone(), self.refund.clone())
    }

    async fn consume(&self, builder: ConsumerBuilder, topics: &[&str], messages: usize) {
        let running = builder.start().unwrap();
        for topic in topics {
            bounded(broker::until_committed(topic, &self.scene.group, messages)).await;
        }
        running.shutdown().await;
    }

    async fn subscribe(&self, builder: ConsumerBuilder, handler: impl MessageHandler) {
        let builder = builder.claimed(&self.scene.dead, self.effects.inbox.clone(), handler);
        self.consume(builder, &[&self.scene.dead], 2).await;
    }

    async fn copy_back(&self) {
        for letter in broker::read(&self.scene.dead).await {
            broker::copy(&letter, &broker::headers(&letter)["keylane-target"]).await;
        }
        self.consume(self.service(), &[&self.scene.topic, &self.refunds], 2).await;
    }

    fn handled(&self) -> [String; 2] {
        [&self.bill.0, &self.refund.0].map(|script| {
            let mut names = script.handled();
            names.sort();
            names.join(" ")
        })
    }
}

async fn each_letter_reaches_its_own_handler_once(bill: Script) {
    let billing = Billing::new(bill).await;
    billing.subscribe(billing.service(), billing.bill.clone()).await;
    assert_eq!(billing.handled(), ["order", "refund"]);
    billing.copy_back().await;
    assert_eq!(billing.handled(), ["order", "refund"]);
    billing.effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_replaying_handler_does_not_run_the_letters_of_another() {
    each_letter_reaches_its_own_handler_once(Script::accepting()).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_replaying_handler_with_types_does_not_skip_the_letters_of_another() {
    each_letter_reaches_its_own_handler_once(Script::accepting().of_type("order")).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn an_archive_gets_all_letters_and_they_can_still_be_replayed() {
    let (billing, archive) = (Billing::new(Script::accepting()).await, Script::accepting());
    billing.subscribe(billing.service(), archive.clone()).await;
    assert_eq!(archive.handled().len(), 2);
    assert_eq!(billing.handled(), ["", ""]);
    billing.copy_back().await;
    assert_eq!(billing.handled(), ["order", "refund"]);
    billing.effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_consumer_of_only_the_letters_finishes_them_only_for_its_handler() {
    let billing = Billing::new(Script::accepting()).await;
    billing.subscribe(billing.scene.builder(|config| config), billing.bill.clone()).await;
    billing.copy_back().await;
    assert_eq!(billing.handled(), ["order refund", "refund"]);
    billing.effects.end().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn a_consumer_of_only_the_letters_skips_those_that_were_replayed() {
    let billing = Billing::new(Script::accepting()).await;
    billing.copy_back().await;
    billing.subscribe(billing.scene.builder(|config| config), billing.bill.clone()).await;
    assert_eq!(billing.handled(), ["order", "refund"]);
    billing.effects.end().await;
}

/// These ids are a stored format. Never change them here.
#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn letters_that_0_1_5_has_recorded_are_not_handled_again() {
    let (billing, archive) = (Billing::new(Script::accepting()).await, Script::accepting());
    let Scene { topic, dead, group, .. } = &billing.scene;
    for reader in [dead, std::any::type_name::<Distinct<0>>()] {
        let digest = xxhash_rust::xxh3::xxh3_128(format!("{reader}\0{topic}\0order\0/").as_bytes());
        let id = format!("letter:{digest:032x}");
        billing.effects.inbox.run(&id, group, async |_| Ok::<_, sqlx::Error>(())).await.unwrap();
    }
    billing.subscribe(billing.service(), archive.clone()).await;
    assert_eq!(archive.handled(), ["refund"]);
    billing.copy_back().await;
    assert_eq!(billing.handled(), ["", "refund"]);
    billing.effects.end().await;
}
