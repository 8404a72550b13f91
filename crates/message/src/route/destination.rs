//! The destination of a record: the queue, topic, subject or URL that has its own circuit and evidence.

use std::borrow::Cow;

use keylane::Record;

use super::{Route, Text, origin};
use crate::{event::Event, form::Binding, template::Template};

impl Route {
    pub(crate) fn destination<'a>(
        &'a self,
        record: &'a Record,
        source: &'a str,
        binding: Binding,
    ) -> Cow<'a, str> {
        let event = Event::of(record, source);
        let without_identity = |text: &'a Text| match text {
            Text::Template(template) if template.fixed().is_none() => {
                template.without_identity(&event, binding == Binding::Http).into()
            }
            _ => text.of(record, &event),
        };
        match (binding, &self.key) {
            (Binding::Http, _) => without_identity(&self.target),
            // The routing key selects the queue.
            (Binding::Amqp, Some(key)) => {
                format!("{} {}", self.target.of(record, &event), without_identity(key)).into()
            }
            _ => self.target.of(record, &event),
        }
    }

    /// The templates of the target and of the routing key, if they give all records one destination.
    pub(crate) fn sole_destination(&self, binding: Binding) -> Option<(&Template, Option<&Template>)> {
        let Text::Template(target) = &self.target else { return None };
        let is_service = target.up_to_fixed_host().is_some() && target.varies_only_by_identity();
        let is_one = if binding == Binding::Http { is_service } else { target.fixed().is_some() };
        let key = match self.key.as_ref().filter(|_| binding == Binding::Amqp) {
            Some(Text::Template(key)) if key.varies_only_by_identity() => Some(key),
            Some(_) => return None,
            None => None,
        };
        is_one.then_some((target, key))
    }

    /// Scheme, host and port of the URL, if they are the same for all records.
    pub(crate) fn fixed_origin(&self) -> Option<Cow<'_, str>> {
        let Text::Template(target) = &self.target else { return None };
        Some(origin(target.up_to_fixed_host()?.into()))
    }
}
