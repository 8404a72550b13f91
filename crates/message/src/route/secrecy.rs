//! Keeps a record's key out of errors, which are logged. Brokers and clients quote the target that they refuse.

use keylane::{HandlerError, Record};

use super::{DeadLetters, Route, origin};
use crate::{echo::mask_request, event::Event, form::Binding};

/// As much of an error as the outbox keeps, in bytes.
const ERROR_LIMIT: usize = 1000;

impl Route {
    /// The error with `*` for each word of a target that was computed from the record and contains its key.
    pub(crate) fn without_key(&self, record: &Record, binding: Binding, error: HandlerError) -> HandlerError {
        let mut targets = vec![&self.target];
        if let Some(DeadLetters::Target(target)) = &self.dead_letters {
            targets.push(target);
        }
        let event = Event::of(record, "");
        let mut secrets = Vec::new();
        for target in targets.into_iter().filter(|target| target.fixed().is_none()) {
            let (mut plain, mut sent) = (target.of(record, &event), target.target(record, &event, binding));
            // An error has only the origin of a URL.
            if binding == Binding::Http {
                (plain, sent) = (origin(plain), origin(sent));
            }
            if plain.to_lowercase().contains(&event.key.to_lowercase()) {
                secrets.push(sent);
            }
        }
        if secrets.is_empty() {
            return error;
        }
        let secrets = Vec::from_iter(secrets.iter().map(|secret| secret.as_bytes()));
        // Masking comes before the cut, which could leave half a word.
        let masked = mask_request(error.text(usize::MAX).as_bytes(), &secrets, ERROR_LIMIT);
        keylane::inner::with_text(error, masked)
    }
}
