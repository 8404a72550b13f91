//! The tokens of one inbox. A command that timed out may still have been executed, and has then left a token in Redis
//! that no work belongs to.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use uuid::Uuid;

pub(super) struct Tokens {
    prefix: String,
    in_use: Mutex<HashSet<String>>,
}

/// In use until it is dropped.
pub(super) struct Token<'a> {
    tokens: &'a Tokens,
    pub(super) text: String,
}

impl Tokens {
    pub(super) fn new() -> Self {
        Self { prefix: Uuid::now_v7().simple().to_string(), in_use: Mutex::default() }
    }

    pub(super) fn issue(&self) -> Token<'_> {
        let text = format!("{}{}", self.prefix, Uuid::now_v7().simple());
        self.in_use().insert(text.clone());
        Token { tokens: self, text }
    }

    pub(super) fn is_abandoned(&self, token: &str) -> bool {
        token.starts_with(&self.prefix) && !self.in_use().contains(token)
    }

    fn in_use(&self) -> MutexGuard<'_, HashSet<String>> {
        self.in_use.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Token<'_> {
    fn drop(&mut self) {
        self.tokens.in_use().remove(&self.text);
    }
}
