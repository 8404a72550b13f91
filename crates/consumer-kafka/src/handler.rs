//! The traits that a service implements.

use keylane::{HandlerError, RecordTypes};
use keylane_inbox::InboxDatabase;

use crate::message::Message;

/// Handles the messages of a topic, at least once.
///
/// With an inbox, the message is claimed first: one consumer at a time handles it, and nobody handles it
/// again after a success. Messages of one key come one after another.
pub trait MessageHandler: Send + Sync + 'static {
    /// Handles a message.
    ///
    /// # Cancel safety
    /// The future is dropped after `handler_timeout`, or `drain_timeout` after its partition begins to go to
    /// another consumer.
    fn handle(&self, message: &Message) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// The event types that this handler takes; by default all. The first matching handler of a topic gets a message,
    /// and a message that matches none is skipped.
    fn record_types(&self) -> RecordTypes {
        RecordTypes::all()
    }
}

/// Handles the messages of a topic in a transaction. The effect and the entry in the inbox commit together,
/// so that each message has its effect exactly once.
pub trait TransactionalMessageHandler<DB: InboxDatabase>: Send + Sync + 'static {
    /// Handles a message. Writes on the connection commit together with the entry in the inbox, or not at
    /// all.
    ///
    /// # Cancel safety
    /// Like [`MessageHandler::handle`]. The transaction is rolled back then.
    fn handle(
        &self,
        tx: &mut DB::Connection,
        message: &Message,
    ) -> impl Future<Output = Result<(), HandlerError>> + Send;

    /// Like [`MessageHandler::record_types`].
    fn record_types(&self) -> RecordTypes {
        RecordTypes::all()
    }
}

/// A handler that names its topic. `#[message_handler]` makes one from a function.
///
/// ```no_run
/// use keylane_consumer::{Consumer, ConsumerConfig, HandlerError, message_handler};
///
/// #[derive(serde::Deserialize)]
/// struct Order {
///     number: u64,
/// }
///
/// #[message_handler(topic = "orders", group = "mail")]
/// async fn write_mail(order: Order) -> Result<(), HandlerError> {
///     println!("dear customer, your order {} is on its way", order.number);
///     Ok(())
/// }
///
/// # fn run() -> Result<(), keylane_consumer::ConfigError> {
/// let config = ConsumerConfig::new("127.0.0.1:9092", "mail");
/// let running = Consumer::builder(config).handler(write_mail {}).start()?;
/// # Ok(())
/// # }
/// ```
pub trait Declared {
    /// The topic.
    const TOPIC: &'static str;
    /// The only group of the handler, if it names one.
    const GROUP: Option<&'static str>;
}
