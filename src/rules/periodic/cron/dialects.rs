//! Refuses the cron expressions that schedulers read differently, and names an unambiguous form of each reading.

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
/// The days on which the first to fourth Monday of a month can fall.
const WEEKS: [&str; 4] = ["1-7", "8-14", "15-21", "22-28"];

struct Unit {
    name: &'static str,
    first: u64,
    last: u64,
    /// `None` if it has no fixed length.
    seconds: Option<u64>,
}

/// Those of the six fields.
const UNITS: [Unit; 6] = [
    Unit { name: "seconds", first: 0, last: 59, seconds: Some(1) },
    Unit { name: "minutes", first: 0, last: 59, seconds: Some(60) },
    Unit { name: "hours", first: 0, last: 23, seconds: Some(3_600) },
    Unit { name: "days", first: 1, last: 31, seconds: Some(86_400) },
    Unit { name: "months", first: 1, last: 12, seconds: None },
    Unit { name: "days", first: 0, last: 6, seconds: Some(86_400) },
];

/// The expression as the parser takes it, or why it is refused. Other mistakes are left to the parser.
pub(super) fn unambiguous(text: &str) -> Result<String, String> {
    let fields = Vec::from_iter(text.split_whitespace());
    let first = fields.first().copied().unwrap_or_default();
    if let Some(zone) = first.strip_prefix("CRON_TZ=").or_else(|| first.strip_prefix("TZ=")) {
        return Err(format!("names a time zone: write {:?} and add .zone({zone:?})", fields[1..].join(" ")));
    }
    if first.eq_ignore_ascii_case("@every") {
        return Err("is a fixed period: use Periodic::every".to_owned());
    }
    if !matches!(fields.len(), 5 | 6) {
        return Ok(text.to_owned());
    }
    let units = &UNITS[UNITS.len() - fields.len()..];
    let (day, weekday) = (fields.len() - 3, fields.len() - 1);
    let long_step = || units.iter().enumerate().find_map(|(at, unit)| long_step(&fields, at, unit));
    let problem = numbered_weekdays(&fields, day, weekday)
        .or_else(|| two_days(&fields, day, weekday))
        .or_else(long_step);
    if let Some(problem) = problem {
        return Err(problem);
    }
    // Schedulers disagree on the last day of the week, so a step of weekdays must give its end.
    let closed = fields[..weekday].iter().zip(units).map(|(field, unit)| with_ends(field, unit));
    Ok(Vec::from_iter(closed.chain([fields[weekday].to_owned()])).join(" "))
}

/// The expression with these fields replaced.
fn with(fields: &[&str], changes: &[(usize, &str)]) -> String {
    let mut fields = fields.to_vec();
    for (at, field) in changes {
        fields[*at] = field;
    }
    fields.join(" ")
}

/// Unix cron takes a day that matches either field. Spring and Oban require both.
fn two_days(fields: &[&str], day: usize, weekday: usize) -> Option<String> {
    let (days, weekdays) = (fields[day], fields[weekday]);
    if [days, weekdays].iter().any(|field| matches!(*field, "*" | "?")) || weekdays.starts_with('+') {
        return None;
    }
    let is_one_weekday =
        weekdays.len() == 1 || WEEKDAYS.iter().any(|name| name.eq_ignore_ascii_case(weekdays));
    let both = match WEEKS.iter().position(|week| *week == days).filter(|_| is_one_weekday) {
        Some(week) => with(fields, &[(day, "*"), (weekday, &format!("{weekdays}#{}", week + 1))]),
        None => with(fields, &[(weekday, &format!("+{weekdays}"))]),
    };
    Some(format!(
        "restricts both the day and the weekday: if both must match, write {both:?}; if either may, declare two \
         schedules, {:?} and {:?}, which both tick on a day that matches both",
        with(fields, &[(weekday, "*")]),
        with(fields, &[(day, "*")]),
    ))
}

/// Of the schedulers that write seconds or `?`, Sunday is 1 in Quartz and the `cron` crate, and 0 in Spring.
fn numbered_weekdays(fields: &[&str], day: usize, weekday: usize) -> Option<String> {
    let named = |sunday| Some(with(fields, &[(weekday, &with_names(fields[weekday], sunday)?)]));
    let is_ambiguous = fields.len() == UNITS.len() || fields[day] == "?";
    let unix = named(0).filter(|unix| is_ambiguous && *unix != fields.join(" "))?;
    let quartz =
        named(1).map(|quartz| format!("{quartz:?} if Sunday is 1, as in Quartz and the cron crate, or "));
    Some(format!(
        "has numbered weekdays beside seconds or `?`: write {}{unix:?} if Sunday is 0, as in Spring and Unix cron",
        quartz.unwrap_or_default()
    ))
}

/// A field of weekdays with names for its numbers. `None` if a number is no weekday.
fn with_names(field: &str, sunday: u32) -> Option<String> {
    let (mut named, mut is_count) = (String::new(), false);
    // As names, this range would be a single Sunday.
    for letter in field.replace("0-7", "0-6").chars() {
        match letter.to_digit(10) {
            Some(_) if is_count => named.push(letter),
            Some(number @ 0..=7) => named.push_str(WEEKDAYS[number.checked_sub(sunday)? as usize % 7]),
            Some(_) => return None,
            None => {
                is_count = matches!(letter, '#' | '/');
                named.push(letter);
            }
        }
    }
    Some(named)
}

/// A step starts again in each hour, day or year, so one that is longer than that never happens.
fn long_step(fields: &[&str], at: usize, unit: &Unit) -> Option<String> {
    let size = unit.last - unit.first + 1;
    let (entry, range, step) = fields[at].split(',').find_map(|entry| {
        let (range, step) = entry.split_once('/')?;
        Some((entry, range, step.parse::<u32>().ok().filter(|step| u64::from(*step) > size)?))
    })?;
    let start = range.split('-').next().unwrap_or(range).replace('*', &unit.first.to_string());
    let once = with(fields, &[(at, &fields[at].replace(entry, &start))]);
    let period = match unit.seconds {
        Some(seconds) => format!("use Periodic::every with {} seconds", u64::from(step) * seconds),
        None => "tick more often and let the handler skip ticks".to_owned(),
    };
    let name = unit.name;
    Some(format!(
        "has a step of {step} in a field of {size} {name}: for every {step} {name}, {period}; for what cron makes of \
         it, write {once:?}"
    ))
}

/// Writes Quartz's `5/15` as `5-59/15`.
fn with_ends(field: &str, unit: &Unit) -> String {
    let with_end = |entry: &str| {
        let open = entry.split_once('/').and_then(|(start, step)| Some((start.parse::<u64>().ok()?, step)));
        match open {
            Some((start, step)) if start == unit.first => format!("*/{step}"),
            Some((start, step)) => format!("{start}-{}/{step}", unit.last),
            None => entry.to_owned(),
        }
    };
    Vec::from_iter(field.split(',').map(with_end)).join(",")
}
