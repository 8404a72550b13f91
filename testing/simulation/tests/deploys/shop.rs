//! The builds of the shop, and their handlers.

use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;
use keylane::{GenericHandler, HandlerError, Record, RecordTypes, Registration};
use tokio::time::sleep;

use crate::{history::History, s};

/// The record types. Each is also the name of what its handler does.
pub(super) const TYPES: [&str; 5] = ["charge", "ship", "amend", "refund", "mail"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Missing,
    Member,
    Independent,
}

/// Every build charges and ships.
#[derive(Clone, Copy, Debug)]
pub(super) struct Build {
    refund: Choice,
    mail: Choice,
    /// A second handler of the type `charge`.
    receipt: Choice,
    /// Whether the handler `charge` takes the type `amend` too.
    amends: bool,
}

impl Build {
    pub(super) const FULL: Self =
        Self { refund: Choice::Member, mail: Choice::Member, receipt: Choice::Member, amends: true };

    pub(super) fn draw(dice: &mut Rng) -> Self {
        Self::FULL.changed(dice).changed(dice)
    }

    pub(super) fn changed(mut self, dice: &mut Rng) -> Self {
        let toggled = |choice, other| if choice == Choice::Member { other } else { Choice::Member };
        for _ in 0..dice.u8(1..3) {
            let (usual, rare) = (Choice::Missing, Choice::Independent);
            let (usual, rare) = if dice.u8(..4) > 0 { (usual, rare) } else { (rare, usual) };
            match dice.u8(..4) {
                0 => self.refund = toggled(self.refund, usual),
                1 => self.mail = toggled(self.mail, rare),
                2 => self.receipt = toggled(self.receipt, usual),
                _ => self.amends = !self.amends,
            }
        }
        self
    }

    /// How it takes the records of a type, apart from their receipts.
    pub(super) fn choice(self, record_type: &str) -> Choice {
        match record_type {
            "refund" => self.refund,
            "mail" => self.mail,
            "amend" if !self.amends => Choice::Missing,
            _ => Choice::Member,
        }
    }

    pub(super) fn handlers(self, shop: &Shop) -> Vec<Registration> {
        let charged: &[&str] = if self.amends { &["charge", "amend"] } else { &["charge"] };
        let all = [
            ("charge", charged, Choice::Member),
            ("ship", &["ship"], Choice::Member),
            ("refund", &["refund"], self.refund),
            ("mail", &["mail"], self.mail),
            ("receipt", &["charge"], self.receipt),
        ];
        let declared = all.into_iter().filter_map(|(id, types, choice)| {
            let one = Registration::generic(id, RecordTypes::types(types.iter().copied()), shop.clone());
            match choice {
                Choice::Missing => None,
                Choice::Member => Some(one),
                Choice::Independent => Some(one.independent()),
            }
        });
        declared.collect()
    }
}

/// The handler of every type. A payload is the number of its event.
#[derive(Clone, Default)]
pub(super) struct Shop(Arc<Mutex<History>>);

impl Shop {
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap()
    }
}

impl GenericHandler for Shop {
    async fn handle(&self, record: &Record) -> Result<(), HandlerError> {
        match record.delivery.handler.as_str() {
            "charge" => sleep(s(1) / 4).await,
            "mail" if self.history().mail_is_down => return Err(HandlerError::new("no mail server")),
            "receipt" => return Ok(()),
            _ => {}
        }
        self.history().delivered(serde_json::from_slice(&record.payload)?);
        Ok(())
    }
}
