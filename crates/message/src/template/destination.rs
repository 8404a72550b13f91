//! Which part of a template tells destinations apart.

use super::{Piece, Template};
use crate::event::Event;

impl Template {
    /// The start of a URL, if its host ends before the first placeholder.
    pub(crate) fn up_to_fixed_host(&self) -> Option<&str> {
        let Some((Piece::Text(start), rest)) = self.0.split_first() else { return None };
        (rest.is_empty() || ends_host(start)).then_some(start)
    }

    /// Whether nothing varies but what identifies a key or an event.
    pub(crate) fn varies_only_by_identity(&self) -> bool {
        self.0.iter().all(|piece| matches!(piece, Piece::Text(_)) || piece.is_identity())
    }

    /// The text without what identifies a key or an event. Otherwise no two keys would share a destination, and none could
    /// show that it works. The host of a URL is kept whole.
    pub(crate) fn without_identity(&self, event: &Event<'_>, is_url: bool) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            let is_left_out = piece.is_identity() && (!is_url || ends_host(&text));
            text.push_str(&if is_left_out { "*".into() } else { piece.text(event) });
        }
        text
    }
}

impl Piece {
    fn is_identity(&self) -> bool {
        matches!(self, Self::Key | Self::Id | Self::Sequence | Self::TraceId)
    }
}

fn ends_host(url: &str) -> bool {
    url.split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?']))
}
