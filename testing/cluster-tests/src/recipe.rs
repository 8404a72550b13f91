//! The web service of `docs/recipes.md`.

include!(concat!(env!("OUT_DIR"), "/recipe.rs"));
