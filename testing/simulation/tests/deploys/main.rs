//! Deploys that add, remove and regroup the handlers of a shop, under traffic. A seed draws the builds and how each is
//! rolled out. It plays on the memory store in virtual time, with default settings.
//!
//! `KEYLANE_DEPLOY_SEEDS=100..500` plays other seeds.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a seed fails by panicking")]

mod fleet;
mod history;
mod shop;

use std::{collections::BTreeSet, ops::Range, time::Duration};

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use self::{fleet::Fleet, shop::Build};

const SEEDS: Range<u64> = 0..4;
const DEPLOYS: usize = 5;

const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns the situations that the seed has reached.
async fn play(seed: u64) -> Result<BTreeSet<&'static str>, String> {
    let mut dice = Rng::with_seed(seed);
    let mut build = Build::draw(&mut dice);
    let mut fleet = Fleet::start(build, dice.fork()).await;
    for _ in 0..DEPLOYS {
        fleet.shop.history().mail_is_down = dice.u8(..3) == 0;
        sleep(s(dice.u64(1..20))).await;
        let next = build.changed(&mut dice);
        match dice.u8(..6) {
            0 => fleet.canary(next).await,
            1 => {
                fleet.roll_out(next).await;
                sleep(s(dice.u64(..45))).await;
                fleet.roll_out(build).await;
            }
            2 => {
                fleet.stop_all_and_start(next).await;
                build = next;
            }
            _ => {
                fleet.roll_out(next).await;
                build = next;
            }
        }
        // Otherwise the next deploy meets the keys that this one has blocked.
        if dice.u8(..4) > 0 {
            let ended = Instant::now();
            sleep(fleet.time_to_recover(build)).await;
            fleet.shop.history().check_shipped(build, ended)?;
        }
    }
    fleet.shop.history().mail_is_down = false;
    fleet.roll_out(Build::FULL).await;
    fleet.drain().await?;
    fleet.shop.history().check_order()
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("KEYLANE_DEPLOY_SEEDS") else { return SEEDS };
    let (from, to) = seeds.split_once("..").unwrap();
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn orders_ship_after_every_deploy_and_never_before_their_charge() {
    let (mut reached, mut failures) = (BTreeSet::new(), Vec::new());
    for seed in seeds() {
        keylane::inner::seed_identities(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        match runtime.enable_time().start_paused(true).build().unwrap().block_on(play(seed)) {
            Ok(situations) => reached.extend(situations),
            Err(failure) => failures.push(format!("seed {seed}: {failure}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(
        reached,
        BTreeSet::from(["amend was overtaken", "mail was overtaken", "refund was overtaken"])
    );
}
