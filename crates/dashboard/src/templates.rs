//! The embedded templates. Every value they print is escaped.

use std::sync::LazyLock;

use axum::response::Html;
use minijinja::{Environment, Error, UndefinedBehavior, Value, escape_formatter, value::Serde};

use crate::{format, problem::Problem};

macro_rules! embed {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../templates/", $name)))),*] };
}

static ENVIRONMENT: LazyLock<Result<Environment<'static>, Error>> = LazyLock::new(|| {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.add_filter("number", format::number);
    environment.set_formatter(|output, state, value| match value.as_str() {
        Some(text) if !value.is_safe() => {
            escape_formatter(output, state, &Value::from(format::visible(text)))
        }
        _ => escape_formatter(output, state, value),
    });
    let sources = embed![
        "archived.html",
        "bulk.html",
        "erase.html",
        "drain.html",
        "event.html",
        "failures.html",
        "handlers.html",
        "instances.html",
        "key.html",
        "keys.html",
        "layout.html",
        "overview.html",
        "partitions.html",
        "pause.html",
        "problem.html",
        "record.html",
        "records.html",
        "repair.html",
        "replace.html",
        "timeline.html",
        "ui.html"
    ];
    for (name, source) in sources {
        environment.add_template(name, source)?;
    }
    Ok(environment)
});

pub(crate) fn render(name: &str, view: &serde_json::Value) -> Result<Html<String>, Problem> {
    let environment = ENVIRONMENT.as_ref().map_err(Problem::internal)?;
    let template = environment.get_template(name).map_err(Problem::internal)?;
    template.render(Serde(view)).map(Html).map_err(Problem::internal)
}
