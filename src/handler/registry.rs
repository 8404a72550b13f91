//! The registry: all handlers of an outbox, checked once, then read-only.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use super::{
    calls::{BatchCall, Call, FallbackCall},
    context::States,
    default_group::DEFAULT_GROUP,
    groups::{Aliases, Grouping, Groups, OpenGroup, lane_name},
    names::is_valid_name,
    record_types::{ANY_TEXT, RecordTypes, Route},
    registration::{DeclaredForm, Kind, Options, Registration},
    registry_error::RegistryError,
    shared_rate, shared_transaction,
    test_mode::{SharedTestMode, TestMode},
};
use crate::{
    model::{
        name::Name,
        record::{NAME_LIMIT_BYTES, OnFailure},
    },
    rules::{
        fetch::horizon::Server, lifecycle::LaneRules, outage::settings::CircuitBreaker, rate::Rate,
        retry::RetryPolicy,
    },
    store::TransactionalRun,
};

/// The record type under which a handler of every type is published.
pub(crate) const EVERY_TYPE: &str = "*";

/// The options of handlers that do not set their own.
#[derive(Clone, Debug)]
pub(crate) struct Defaults {
    pub(crate) retry: RetryPolicy,
    pub(crate) timeout: Duration,
    pub(crate) stop_on_first_failure: bool,
    pub(crate) on_failure: Option<OnFailure>,
    pub(crate) circuit_breaker: Option<CircuitBreaker>,
    /// Whether the records of a key have an order, so that one may stop the others.
    pub(crate) ordered: bool,
    pub(crate) grouping: Option<Grouping>,
}

/// The form of a call.
#[derive(Clone)]
pub(crate) enum Form {
    Single(Arc<dyn Call>),
    Batch { call: Arc<dyn BatchCall>, size: usize, mixed: bool },
    Transactional { call: Arc<dyn TransactionalRun>, size: usize, mixed: bool },
}

impl Form {
    /// The most records of one call, and whether they may be of several lanes. `None`: one record per call.
    pub(crate) fn batch(&self) -> Option<(usize, bool)> {
        match self {
            Self::Batch { size, mixed, .. } | Self::Transactional { size, mixed, .. } => {
                Some((*size, *mixed))
            }
            Self::Single(_) => None,
        }
    }

    /// Whether each call has a separate transaction under a separate fence row.
    pub(crate) fn is_transactional(&self) -> bool {
        matches!(self, Self::Transactional { .. })
    }
}

/// One handler with its options, as calls and their results need them.
pub(crate) struct Entry {
    pub(crate) id: String,
    /// The index of the handler in this registry.
    pub(crate) number: usize,
    /// The number of the first handler that shares its lanes. Such handlers are fetched and cut together.
    pub(crate) group_number: usize,
    /// The name of its lanes.
    pub(crate) lane: Name,
    grouping: Grouping,
    pub(crate) aliases: Vec<String>,
    pub(crate) takes: RecordTypes,
    pub(crate) form: Form,
    pub(crate) retry: RetryPolicy,
    pub(crate) timeout: Duration,
    pub(crate) timeout_origin: Option<super::registration::TimeoutOrigin>,
    /// The most runs of the handler at once.
    pub(crate) concurrency: Option<usize>,
    pub(crate) rate: Option<Rate>,
    /// The name and the limit of a rate for all replicas.
    pub(crate) shared_rate: Option<(String, Rate)>,
    test_mode: SharedTestMode,
    pub(crate) circuit_breaker: Option<CircuitBreaker>,
    /// Whether only its lack of retries keeps it from inheriting a breaker.
    pub(crate) forgoes_breaker: bool,
    /// Whether its calls may survive a lapse of the short lease.
    pub(crate) suspendable: bool,
    pub(crate) lane_rules: LaneRules,
    pub(crate) fallback: Option<Arc<dyn FallbackCall>>,
}

impl Entry {
    /// The rate that workers keep to. A test does not wait for it.
    pub(crate) fn enforced_rate(&self) -> Option<Rate> {
        self.rate.filter(|_| self.test_mode.get() == TestMode::Off)
    }

    /// The same for its shared rate.
    pub(crate) fn enforced_shared_rate(&self) -> Option<&(String, Rate)> {
        self.shared_rate.as_ref().filter(|_| self.test_mode.get() == TestMode::Off)
    }

    /// The stricter of its rates.
    pub(crate) fn lowest_rate(&self) -> Option<Rate> {
        let shared = self.shared_rate.as_ref().map(|(_, limit)| *limit);
        self.rate.into_iter().chain(shared).max_by_key(Rate::interval)
    }

    /// The name of its group, which may be the default one.
    pub(crate) fn group(&self) -> Option<&str> {
        match &self.grouping {
            Grouping::Group(name) => Some(name),
            Grouping::Default => Some(DEFAULT_GROUP),
            Grouping::Independent => None,
        }
    }

    /// The ids that its records may store.
    pub(crate) fn stored_ids(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.id).chain(&self.aliases).map(String::as_str)
    }
}

/// All handlers of an outbox.
pub(crate) struct Registry {
    entries: BTreeMap<String, Arc<Entry>>,
    pub(crate) states: States,
    pub(crate) groups: Groups,
    pub(crate) aliases: Aliases,
    pub(crate) test_mode: SharedTestMode,
}

/// Converts a declared transactional handler to the form of the database, or returns the name of the
/// handler's database.
pub(crate) type Adopt<'a> =
    &'a dyn Fn(&(dyn std::any::Any + Send + Sync)) -> Option<Arc<dyn TransactionalRun>>;

impl Registry {
    pub(crate) fn build(
        registrations: Vec<Registration>,
        states: States,
        defaults: &Defaults,
        database: &'static str,
        adopt: Adopt<'_>,
    ) -> Result<Self, Vec<RegistryError>> {
        let mut problems = Vec::new();
        let mut entries: BTreeMap<String, Entry> = BTreeMap::new();
        let mut events: HashMap<String, &'static str> = HashMap::new();
        let mut fallbacks = Vec::new();
        for Registration { kind, needs, options, fallback } in registrations {
            let name = match &kind {
                Kind::Handler { id, .. } => id.clone(),
                Kind::Fallback { of, .. } => {
                    format!("fallback of {}", of.as_deref().unwrap_or("every handler"))
                }
            };
            for (_, state) in needs.iter().filter(|(id, _)| !states.contains(*id)) {
                problems.push(RegistryError::MissingState { handler: name.clone(), state });
            }
            match kind {
                Kind::Fallback { of, call } => fallbacks.push((of, call)),
                Kind::Handler { id, takes, form } => {
                    check_names(&id, &takes, &mut events, &mut problems);
                    check_options(&id, &form, &options, defaults, &mut problems);
                    match adopt_form(&id, form, database, adopt) {
                        Err(problem) => problems.push(problem),
                        Ok(form) => {
                            let entry =
                                Entry { fallback, ..entry(id.clone(), takes, form, options, defaults) };
                            if entries.insert(id.clone(), entry).is_some() {
                                problems.push(RegistryError::DuplicateHandler { id });
                            }
                        }
                    }
                }
            }
        }
        attach_fallbacks(fallbacks, &mut entries, &mut problems);
        let rates =
            entries.values().filter_map(|entry| Some((entry.id.as_str(), entry.shared_rate.as_ref()?)));
        let of_rates = shared_rate::problems(rates).into_iter();
        problems.extend(of_rates.map(|(handler, problem)| RegistryError::Option { handler, problem }));
        let aliases = check_groups(&entries, defaults, &mut problems);
        if !problems.is_empty() {
            return Err(problems);
        }
        let groups = assign_numbers(&mut entries, defaults);
        let test_mode = SharedTestMode::default();
        let shared = |entry| Arc::new(Entry { test_mode: test_mode.clone(), ..entry });
        let entries = entries.into_iter().map(|(id, entry)| (id, shared(entry))).collect();
        Ok(Self { entries, states, groups, aliases, test_mode })
    }

    /// The handler with this id, if it takes the record type.
    pub(crate) fn entry(&self, handler: &str, record_type: &str) -> Option<&Arc<Entry>> {
        self.entry_of(handler).filter(|entry| entry.takes.takes(record_type))
    }

    /// The handler with this id or former id.
    pub(crate) fn entry_of(&self, handler: &str) -> Option<&Arc<Entry>> {
        self.entries.get(handler).or_else(|| self.entries.get(self.aliases.0.get(handler)?))
    }

    /// Tells the transactional handlers on which server a session begins.
    pub(crate) fn joined(&self, server: Server) {
        for entry in self.entries() {
            if let Form::Transactional { call, .. } = &entry.form {
                call.joined(server);
            }
        }
    }

    /// Whether there is a handler with this id.
    pub(crate) fn knows(&self, handler: &str) -> bool {
        self.groups.knows(handler)
    }

    /// The ids of the members of each group that has several.
    pub(crate) fn members_by_group(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for entry in self.entries() {
            if let Some(group) = entry.group() {
                groups.entry(group).or_default().push(entry.id.as_str());
            }
        }
        groups.retain(|_, members| members.len() > 1);
        groups
    }

    /// Whether any handler runs in the transaction of its completion.
    pub(crate) fn transactional(&self) -> bool {
        self.entries.values().any(|entry| entry.form.is_transactional())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.values()
    }

    /// The routes of all handlers, as published for producers.
    pub(crate) fn routes(&self) -> BTreeSet<Route> {
        let routes = self.entries.values().flat_map(|entry| {
            let every = || vec![EVERY_TYPE.to_owned()];
            let types = entry.takes.record_types.clone().unwrap_or_else(every);
            types.into_iter().map(|record_type| Route { record_type, handler: entry.id.clone() })
        });
        routes.collect()
    }
}

fn entry(id: String, takes: RecordTypes, form: Form, options: Options, defaults: &Defaults) -> Entry {
    let stop_on_first_failure = options.stop_on_first_failure.unwrap_or(defaults.stop_on_first_failure);
    let by_stop = if stop_on_first_failure { OnFailure::Block } else { OnFailure::Continue };
    let on_failure = options.on_failure.or(defaults.on_failure).unwrap_or(by_stop);
    let grouping = match options.grouping.or_else(|| defaults.grouping.clone()) {
        Some(chosen) => chosen,
        // These would make every key wait for their outages.
        None if options.is_sink || takes.is_every() => Grouping::Independent,
        None if defaults.ordered => Grouping::Default,
        None => Grouping::Independent,
    };
    // A breaker repeats calls, which this handler has asked not to do.
    let never_retries = options.retry.as_ref().is_some_and(|own| own.max_retries == 0);
    let inherited_breaker = defaults.circuit_breaker.clone().filter(|_| !never_retries);
    Entry {
        lane: lane_name(&id, &grouping, &options.aliases),
        grouping,
        aliases: options.aliases,
        group_number: 0,
        id,
        number: 0,
        takes,
        suspendable: options.suspendable.unwrap_or(true),
        form,
        retry: options.retry.map_or_else(|| defaults.retry.clone(), |own| own.inheriting(&defaults.retry)),
        timeout: options.timeout.unwrap_or(defaults.timeout),
        timeout_origin: options.timeout_origin,
        concurrency: options.concurrency,
        rate: options.rate,
        shared_rate: options.shared_rate,
        test_mode: SharedTestMode::default(),
        forgoes_breaker: never_retries
            && options.circuit_breaker.is_none()
            && defaults.circuit_breaker.is_some(),
        circuit_breaker: options.circuit_breaker.unwrap_or(inherited_breaker),
        lane_rules: LaneRules { stop_on_first_failure, on_failure },
        fallback: None,
    }
}

fn check_names(
    id: &str,
    takes: &RecordTypes,
    events: &mut HashMap<String, &'static str>,
    problems: &mut Vec<RegistryError>,
) {
    let types = takes.record_types.iter().flatten().map(|name| ("record type", name.as_str()));
    let is_valid = |what: &str, name: &str| match what {
        "record type" => name.len() <= NAME_LIMIT_BYTES && is_valid_name(&name.replace(ANY_TEXT, "-")),
        _ => is_valid_name(name),
    };
    for (what, name) in types.chain([("handler id", id)]).filter(|(what, name)| !is_valid(what, name)) {
        problems.push(RegistryError::Name { what, name: name.to_owned(), length: name.len() });
    }
    let Some(second) = takes.event else { return };
    for record_type in takes.record_types.iter().flatten() {
        let first = *events.entry(record_type.clone()).or_insert(second);
        if first != second {
            problems.push(RegistryError::DuplicateEvent { record_type: record_type.clone(), first, second });
        }
    }
}

/// Checks the groups and aliases, and returns the aliases.
fn check_groups(
    entries: &BTreeMap<String, Entry>,
    defaults: &Defaults,
    problems: &mut Vec<RegistryError>,
) -> Aliases {
    let invalid = |what, name: &String| {
        (!is_valid_name(name)).then(|| RegistryError::Name { what, name: name.clone(), length: name.len() })
    };
    let mut aliases = Aliases::default();
    for (id, entry) in entries {
        if let Grouping::Group(group) = &entry.grouping {
            problems.extend(invalid("group", group).filter(|problem| !problems.contains(problem)));
            if !defaults.ordered {
                let problem = format!(
                    "it is in group {group:?}, but mode is claimed, which keeps no order: remove the group or use \
                     partitioned mode"
                );
                problems.push(RegistryError::Option { handler: id.clone(), problem });
            }
        }
        for alias in &entry.aliases {
            problems.extend(invalid("alias", alias));
            if aliases.0.insert(alias.clone(), id.clone()).is_some() || entries.contains_key(alias) {
                problems.push(RegistryError::DuplicateHandler { id: alias.clone() });
            }
        }
    }
    aliases
}

/// Numbers the handlers and their groups.
fn assign_numbers(entries: &mut BTreeMap<String, Entry>, defaults: &Defaults) -> Groups {
    let (mut groups, mut firsts) = (Groups::default(), BTreeMap::new());
    for (number, entry) in entries.values_mut().enumerate() {
        entry.number = number;
        entry.group_number = *firsts.entry(entry.lane.clone()).or_insert(number);
        groups.lanes.extend(entry.stored_ids().map(|id| (id.to_owned(), entry.lane.clone())));
        groups.types.extend(entry.stored_ids().map(|id| (id.to_owned(), entry.takes.clone())));
        groups
            .renamed
            .extend((!entry.aliases.is_empty()).then(|| entry.stored_ids().map(Name::from).collect()));
        if entry.grouping == Grouping::Default {
            groups.default_members.push(entry.takes.clone());
        }
        let is_open =
            entry.grouping == Grouping::Default || Some(&entry.grouping) == defaults.grouping.as_ref();
        if let Some(name) = entry.group().filter(|_| is_open) {
            groups.open = Some(OpenGroup { name: name.to_owned(), lane: entry.lane.clone() });
        }
    }
    groups
}

fn check_options(
    id: &str,
    form: &DeclaredForm,
    options: &Options,
    defaults: &Defaults,
    problems: &mut Vec<RegistryError>,
) {
    let mut problem =
        |problem: String| problems.push(RegistryError::Option { handler: id.to_owned(), problem });
    if let DeclaredForm::Batch { size: 0, .. } | DeclaredForm::Transactional { size: 0, .. } = form {
        problem("batch size is 0, but must be at least 1".to_owned());
    }
    let stops = options.stop_on_first_failure == Some(true) || options.on_failure == Some(OnFailure::Block);
    if stops && !defaults.ordered {
        problem(
            "it stops its key at a failure, but mode is claimed, which keeps no order: leave that out"
                .to_owned(),
        );
    }
    if options.timeout.is_some_and(|timeout| timeout.is_zero()) {
        problem("timeout is 0s: every call would fail; leave it out for the default".to_owned());
    }
    if options.concurrency == Some(0) {
        problem("concurrency is 0: it would never be called; set it to at least 1".to_owned());
    }
    options.problems.iter().cloned().for_each(&mut problem);
    shared_transaction::problem(form, options).into_iter().for_each(&mut problem);
    options.rate.iter().filter_map(Rate::problem).for_each(&mut problem);
    options
        .circuit_breaker
        .iter()
        .flatten()
        .flat_map(|it| it.problems("circuit_breaker"))
        .for_each(&mut problem);
    options.retry.iter().flat_map(|retry| retry.problems("retry")).for_each(problem);
}

fn adopt_form(
    handler: &str,
    form: DeclaredForm,
    database: &'static str,
    adopt: Adopt<'_>,
) -> Result<Form, RegistryError> {
    Ok(match form {
        DeclaredForm::Single(call) => Form::Single(call),
        DeclaredForm::Batch { call, size, mixed } => Form::Batch { call, size, mixed },
        DeclaredForm::Transactional { call, database: wanted, size, mixed } => {
            let wrong = || RegistryError::WrongDatabase { handler: handler.to_owned(), wanted, database };
            Form::Transactional { call: adopt(&*call).ok_or_else(wrong)?, size, mixed }
        }
    })
}

fn attach_fallbacks(
    fallbacks: Vec<(Option<String>, Arc<dyn FallbackCall>)>,
    entries: &mut BTreeMap<String, Entry>,
    problems: &mut Vec<RegistryError>,
) {
    let mut default = None;
    for (of, call) in fallbacks {
        let Some(of) = of else {
            if default.replace(call).is_some() {
                problems.push(RegistryError::DuplicateFallback { of: "every handler".to_owned() });
            }
            continue;
        };
        match entries.get_mut(&of) {
            None => problems.push(RegistryError::UnknownHandler { of }),
            Some(entry) if entry.fallback.is_some() => problems.push(RegistryError::DuplicateFallback { of }),
            Some(entry) => entry.fallback = Some(call),
        }
    }
    for entry in entries.values_mut().filter(|entry| entry.fallback.is_none()) {
        entry.fallback.clone_from(&default);
    }
}
