//! Turns time series into SVG paths in a 100 x 100 box.

use std::time::Duration;

use serde_json::{Value, json};

use crate::format;

/// The longest time that a chart covers.
pub(crate) const WINDOW: Duration = Duration::from_secs(600);
const MIN_WINDOW: Duration = Duration::from_secs(30);
/// Samples further apart are not joined: nothing is known about the time between them.
const MAX_GAP: Duration = Duration::from_secs(10);

/// Values with their ages, oldest first.
pub(crate) type Series = Vec<(Duration, f64)>;

pub(crate) fn plot(series: &[Series]) -> Value {
    let points = || series.iter().flatten();
    let oldest = points().map(|(age, _)| *age).max().unwrap_or_default();
    let span = oldest.clamp(MIN_WINDOW, WINDOW);
    let top = axis_top(points().map(|(_, value)| *value).fold(0.0, f64::max));
    json!({
        "ready": !oldest.is_zero(),
        "x": ([span, span / 2].map(format::duration)),
        "y": [top, top / 2, 0],
        "paths": series.iter().map(|series| paths(series, span, top)).collect::<Value>(),
    })
}

/// A round, even number that is at least `max`.
fn axis_top(max: f64) -> u64 {
    let mut round = (0..18).flat_map(|power| [2, 4, 6, 10].map(|step| step * 10_u64.pow(power)));
    round.find(|top| *top as f64 >= max).unwrap_or(u64::MAX)
}

fn paths(series: &Series, span: Duration, top: u64) -> Value {
    let x = |age: Duration| 100.0 - 100.0 * age.div_duration_f64(span);
    let point =
        |&(age, value): &(Duration, f64)| format!("{:.1},{:.1}", x(age), 100.0 - 100.0 * value / top as f64);
    let (mut line, mut area) = (String::new(), String::new());
    for run in series.chunk_by(|older, newer| older.0.saturating_sub(newer.0) <= MAX_GAP) {
        let Some(&(start, _)) = run.first() else { continue };
        let points = run.iter().map(point).collect::<Vec<_>>().join(" ");
        // `h0` draws a lone sample as a dot.
        line += &format!("M{points}h0");
        area += &format!("M{points}V100H{:.1}Z", x(start));
    }
    json!({ "line": line, "area": area })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_samples_leave_a_gap() {
        let series = [(60, 0.0), (54, 10.0), (6, 38.0), (0, 20.0)];
        let chart = plot(&[series.map(|(age, value)| (Duration::from_secs(age), value)).to_vec()]);
        assert_eq!(chart["y"], json!([40, 20, 0]));
        assert_eq!(chart["paths"][0]["line"], "M0.0,100.0 10.0,75.0h0M90.0,5.0 100.0,50.0h0");
    }
}
