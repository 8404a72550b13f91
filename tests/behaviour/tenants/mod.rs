//! One tenant's backlog does not delay the others: `docs/tenants.md`.

mod defaults;
mod delays;
mod fairness;
mod hook;
mod order;
mod service;
mod settings;

cases! { everywhere;
    order {
        a_quiet_tenant_passes_a_backlog_and_the_backlogs_own_keys_do_not
    }
}
