//! What all actions share: the permission check and the audit log.

use axum::{extract::FromRequestParts, http::request::Parts, response::Redirect};
use keylane::{StoreError, admin::Admin};

use crate::{page::Page, problem::Problem};

const AUDIT: &str = "keylane_dashboard::audit";

/// A request from a user who is permitted to act.
pub(crate) struct Operator(pub(super) Page);

pub(super) struct Action {
    pub(super) name: &'static str,
    /// Names ids only: keys and payloads can be personal data.
    pub(super) subject: String,
    pub(super) requested: usize,
    /// The page to show afterwards.
    pub(super) next: String,
}

/// What an action has done.
pub(super) struct Done {
    pub(super) changed: usize,
    /// How many items it was meant to change, if that was not known beforehand.
    pub(super) of: Option<usize>,
    /// Further parameters of the next page, each after a `&`.
    pub(super) details: String,
}

impl From<usize> for Done {
    fn from(changed: usize) -> Self {
        Self { changed, of: None, details: String::new() }
    }
}

impl Operator {
    /// Runs `change`, which returns how many items it changed, and logs the result.
    pub(super) async fn perform<F, T: Into<Done> + Send>(
        self,
        action: Action,
        change: impl FnOnce(Admin) -> F,
    ) -> Result<Redirect, Problem>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        Ok(self.perform_counting(action, change).await?.1)
    }

    /// Like [`perform`](Self::perform), and also returns that number.
    pub(super) async fn perform_counting<F, T: Into<Done> + Send>(
        self,
        action: Action,
        change: impl FnOnce(Admin) -> F,
    ) -> Result<(usize, Redirect), Problem>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        let Action { name: action, subject, requested, next } = action;
        let Self(page) = self;
        let change = change(page.admin().clone());
        // In its own task, so that closing the tab neither interrupts the action nor skips the log.
        let task = tokio::spawn(async move {
            let result = change.await.map(Into::<Done>::into);
            let (user, shard) = (&page.user.name, page.app.shard.as_deref());
            match &result {
                Ok(Done { changed, of, .. }) => {
                    let requested = of.unwrap_or(requested);
                    tracing::info!(target: AUDIT, user, action, subject, requested, changed, shard, "action completed");
                }
                Err(error) => {
                    tracing::warn!(target: AUDIT, user, action, subject, requested, shard, %error, "action failed");
                }
            }
            page.app.monitor.invalidate().await;
            result
        });
        let Done { changed, of, details } = task.await.map_err(Problem::internal)??;
        let of = of.unwrap_or(requested);
        let separator = if next.contains('?') { '&' } else { '?' };
        Ok((
            changed,
            Redirect::to(&format!("{next}{separator}done={action}&changed={changed}&of={of}{details}")),
        ))
    }
}

impl<S: Sync> FromRequestParts<S> for Operator {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let page = Page::from_request_parts(parts, state).await?;
        if !page.user.permissions.actions {
            return Err(Problem::forbidden("Your access is read-only. This needs the actions permission."));
        }
        Ok(Self(page))
    }
}
