//! Extracts the manual's axum recipe, so that the tests run it as it is printed.

use std::{env, error::Error, fs, path::Path};

const PAGE: &str = "../../docs/recipes.md";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PAGE}");
    let page = fs::read_to_string(PAGE)?;
    let section = page.split_once("## A web service").ok_or("the page has no web service")?.1;
    let block = section.split("```").nth(1).and_then(|block| block.split_once('\n'));
    fs::write(Path::new(&env::var("OUT_DIR")?).join("recipe.rs"), block.ok_or("the recipe has no code")?.1)?;
    Ok(())
}
