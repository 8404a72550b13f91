//! The pages of the repository, so that their code is compiled as the code of the docs is.

#[doc = include_str!("../README.md")]
pub struct Readme;

#[doc = include_str!("../docs/handlers.md")]
pub struct Handlers;

#[doc = include_str!("../docs/outages.md")]
pub struct Outages;

#[doc = include_str!("../docs/tenants.md")]
pub struct Tenants;

#[doc = include_str!("../docs/upgrades.md")]
pub struct Upgrades;

#[doc = include_str!("../docs/other-clients.md")]
pub struct OtherClients;

#[doc = include_str!("../docs/scheduling.md")]
pub struct Scheduling;

#[doc = include_str!("../docs/testing-handlers.md")]
pub struct TestingHandlers;

#[doc = include_str!("../docs/failover.md")]
pub struct Failover;

#[doc = include_str!("../docs/recipes.md")]
pub struct Recipes;

#[doc = include_str!("../docs/runbook.md")]
pub struct Runbook;

#[doc = include_str!("../docs/hosted.md")]
pub struct Hosted;

/// `dev/tutorial.py` compiles the later steps.
#[doc = include_str!("../docs/tutorial.md")]
pub struct Tutorial;

#[doc = include_str!("../docs/databases.md")]
pub struct Databases;
