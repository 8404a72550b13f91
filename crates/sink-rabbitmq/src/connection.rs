//! Mandatory publishes with publisher confirms.

use std::collections::HashMap;

use keylane_sink::{Connection, Outgoing, SendError, join_until};
use lapin::{
    Channel, Confirmation, ErrorKind, ExchangeKind,
    options::{BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions},
    types::FieldTable,
};
use tokio::time::{Instant, timeout_at};

use crate::{
    properties::{properties, short},
    socket::Socket,
};

const DEFAULT_EXCHANGE: &str = "amq.default";
const ACCESS_REFUSED: u16 = 403;
const PRECONDITION_FAILED: u16 = 406;

/// A connection of a [`RabbitMqSink`](crate::RabbitMqSink).
#[derive(Debug)]
pub struct RabbitMqConnection {
    connection: lapin::Connection,
    /// A channel without outstanding confirms.
    channel: Option<Channel>,
    socket: Socket,
}

impl RabbitMqConnection {
    pub(crate) fn new(connection: lapin::Connection, socket: Socket) -> Self {
        Self { connection, channel: None, socket }
    }

    async fn take_channel(&mut self) -> Result<Channel, SendError> {
        if self.connection.status().blocked() {
            return Err(blocked());
        }
        if let Some(channel) = self.channel.take().filter(|channel| channel.status().connected()) {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await.map_err(SendError::unavailable)?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(SendError::unavailable)?;
        Ok(channel)
    }

    async fn send(
        &self,
        channel: &Channel,
        outgoing: &Outgoing<'_>,
        alone: bool,
    ) -> Result<Confirmation, SendError> {
        let message = &outgoing.message;
        let exchange = if message.target == DEFAULT_EXCHANGE { "" } else { &*message.target };
        let (exchange, key) =
            (short("the exchange name", exchange)?, short("the routing key", &message.key)?);
        let properties = properties(outgoing, self.connection.configuration().frame_max() as usize)?;
        let options = BasicPublishOptions { mandatory: true, immediate: false };
        let confirmed =
            async { channel.basic_publish(exchange, key, options, &message.body, properties).await?.await };
        // One bad message closes the channel and fails all that are in flight.
        confirmed
            .await
            .map_err(|error| if !alone && self.is_open() { SendError::Ambiguous } else { classify(&error) })
    }
}

impl Connection for RabbitMqConnection {
    fn is_open(&self) -> bool {
        self.connection.status().connected()
    }

    async fn publish(&mut self, messages: &[Outgoing<'_>], deadline: Instant) -> Vec<Result<(), SendError>> {
        self.socket.is_waiting = true;
        let channel =
            match timeout_at(deadline, self.take_channel()).await.unwrap_or(Err(SendError::TimedOut)) {
                Ok(channel) => channel,
                Err(error) => return vec![Err(error); messages.len()],
            };
        let requests =
            messages.iter().map(|message| self.send(&channel, message, messages.len() == 1)).collect();
        let confirms = join_until(deadline, requests).await;
        self.channel = confirms.iter().all(Result::is_ok).then_some(channel);
        let mut results = outcomes(messages, confirms);
        self.socket.is_waiting = results.contains(&Err(SendError::TimedOut));
        // A blocked connection is kept: the broker would not notice its end, and would block the next one too.
        if self.connection.status().blocked() {
            let timed_out = results.iter_mut().filter(|result| **result == Err(SendError::TimedOut));
            timed_out.for_each(|result| *result = Err(blocked()));
        }
        results
    }

    async fn probe(&mut self, exchange: &str) -> Result<String, SendError> {
        if exchange != DEFAULT_EXCHANGE {
            let (channel, name) = (self.take_channel().await?, short("the exchange name", exchange)?);
            let passive = ExchangeDeclareOptions { passive: true, ..Default::default() };
            let found =
                channel.exchange_declare(name, ExchangeKind::Direct, passive, FieldTable::default()).await;
            found.map_err(|error| classify(&error))?;
        }
        Ok("the exchange exists; its bindings were not checked".to_owned())
    }
}

/// The broker returns an unroutable message and then acknowledges it. The client attaches the return to whichever
/// confirm it completes next, so returns are matched by message id.
fn outcomes(
    messages: &[Outgoing<'_>],
    confirms: Vec<Result<Confirmation, SendError>>,
) -> Vec<Result<(), SendError>> {
    let mut returns = HashMap::new();
    for confirm in confirms.iter().flatten() {
        if let Confirmation::Ack(Some(returned)) | Confirmation::Nack(Some(returned)) = confirm {
            let id = returned.properties.message_id().as_ref().map(ToString::to_string);
            returns.insert(id.unwrap_or_default(), returned.reply_text.to_string());
        }
    }
    let all_confirmed = confirms.iter().all(Result::is_ok);
    let outcomes = messages.iter().zip(confirms).map(|(Outgoing { record, message, .. }, confirm)| {
        if !confirm?.is_ack() {
            return Err(SendError::unavailable("basic.nack: a queue is full or has no leader"));
        }
        if returns.is_empty() {
            return Ok(());
        }
        match returns.get(&record.delivery.event_id.to_string()) {
            Some(reason) => {
                // A routing key can be personal data, such as the record's key. A type is logged anyway.
                let is_type = message.key == record.delivery.record_type.as_str();
                let key = if is_type {
                    format!("the routing key {:?}", message.key)
                } else {
                    "the record's routing key".to_owned()
                };
                Err(SendError::Failed(format!(
                    "{reason}: bind a queue to the exchange {:?} for {key}",
                    message.target
                )))
            }
            None if all_confirmed => Ok(()),
            // Its return may be waiting for a confirm that never arrived.
            None => Err(SendError::Ambiguous),
        }
    });
    outcomes.collect()
}

fn classify(error: &lapin::Error) -> SendError {
    match error.kind() {
        ErrorKind::ProtocolError(cause) if error.is_amqp_soft_error() => match cause.get_id() {
            PRECONDITION_FAILED => SendError::Rejected(cause.get_message().to_string()),
            // The broker's text quotes the routing key.
            ACCESS_REFUSED if cause.get_message().as_str().contains("access to topic") => SendError::Failed(
                "ACCESS_REFUSED: the user's topic permissions forbid the record's routing key".to_owned(),
            ),
            _ => SendError::Failed(cause.get_message().to_string()),
        },
        _ => SendError::unavailable(error),
    }
}

fn blocked() -> SendError {
    SendError::unavailable("the connection is blocked by a memory or disk alarm")
}

#[cfg(test)]
mod tests {
    use lapin::protocol::{AMQPError, AMQPSoftError};

    use super::*;

    #[test]
    fn a_refused_routing_key_is_not_quoted() {
        let refused = |text: &str| {
            let error = AMQPError::new(AMQPSoftError::ACCESSREFUSED.into(), text.into());
            classify(&ErrorKind::ProtocolError(error).into()).to_string()
        };
        for start in ["access", "write access"] {
            let said =
                refused(&format!("ACCESS_REFUSED - {start} to topic 'ann@example.org' in exchange 'orders'"));
            assert!(said.contains("topic permissions") && !said.contains("ann"), "{said}");
        }
        assert!(refused("ACCESS_REFUSED - access to exchange 'orders' refused").contains("'orders'"));
    }
}
