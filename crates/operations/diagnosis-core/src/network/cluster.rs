//! The facts as the rules for requests read them, with an index that keeps a survey linear.

use isopod_rules::requests::BackendRequests;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use isopod_api::Value;
use isopod_api::view::AnyObject;
use isopod_api::view::core::{Event, Namespace, Pod};
use isopod_api::view::discovery::EndpointSlice;

use crate::{Facts, Resource, Subject, Unknown};

/// The pods of a namespace that have not ended.
pub(super) struct Pods<'f> {
    pub(super) all: Vec<&'f Pod>,
    by_label: BTreeMap<(&'f str, &'f str), Vec<&'f Pod>>,
}

impl<'f> Pods<'f> {
    /// The pods that have all of these labels.
    pub(super) fn select(&self, selector: &BTreeMap<String, String>) -> Vec<&'f Pod> {
        let of_label = |(key, value): (&String, &String)| {
            self.by_label.get(&(key.as_str(), value.as_str())).cloned().unwrap_or_default()
        };
        let mut pods = selector.iter().map(of_label).min_by_key(Vec::len).unwrap_or_default();
        pods.retain(|pod| {
            selector.iter().all(|(key, value)| pod.metadata().labels().get(key) == Some(value))
        });
        pods
    }
}

pub(super) struct Cluster<'f> {
    pub(super) facts: &'f Facts,
    /// Nobody has asked about a particular request, so only what is certainly broken counts.
    pub(super) is_survey: bool,
    /// Whether a survey is of all namespaces.
    is_of_all: bool,
    pods: RefCell<BTreeMap<String, Rc<Pods<'f>>>>,
}

impl<'f> Cluster<'f> {
    pub(super) fn new(facts: &'f Facts) -> Self {
        Cluster { facts, is_survey: false, is_of_all: false, pods: RefCell::default() }
    }

    pub(super) fn for_survey(facts: &'f Facts, namespace: Option<&str>) -> Self {
        Cluster { is_survey: true, is_of_all: namespace.is_none(), ..Cluster::new(facts) }
    }

    /// The recent requests of a namespace's routes, and maybe of others; none if they cannot be read.
    pub(super) fn requests(&self, namespace: &str) -> &'f [BackendRequests] {
        self.facts.requests((!self.is_of_all).then_some(namespace)).unwrap_or_default()
    }

    /// Asks in one round for the lists that most chains need, and returns whether any is still to come.
    pub(super) fn read_ahead(&self, namespace: Option<&str>) -> bool {
        let resources = [
            Resource::SERVICES,
            Resource::PODS,
            Resource::ENDPOINT_SLICES,
            Resource::NETWORK_POLICIES,
            Resource::EVENTS,
        ];
        resources
            .map(|resource| self.facts.list::<AnyObject>(&resource, namespace).err())
            .contains(&Some(Unknown::Pending))
    }

    pub(super) fn pods(&self, namespace: &str) -> Result<Rc<Pods<'f>>, Unknown> {
        if let Some(pods) = self.pods.borrow().get(namespace) {
            return Ok(pods.clone());
        }
        let mut all = self.facts.list::<Pod>(&Resource::PODS, Some(namespace))?;
        all.retain(|pod| !isopod_rules::pod::is_terminal(pod));
        let mut by_label: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for pod in &all {
            for label in pod.metadata().labels().iter() {
                by_label.entry(label).or_default().push(*pod);
            }
        }
        let pods = Rc::new(Pods { all, by_label });
        self.pods.borrow_mut().insert(namespace.to_owned(), pods.clone());
        Ok(pods)
    }

    pub(super) fn slices(&self, namespace: &str, service: &str) -> Result<Vec<&'f EndpointSlice>, Unknown> {
        let mut slices = self.facts.list::<EndpointSlice>(&Resource::ENDPOINT_SLICES, Some(namespace))?;
        slices.retain(|slice| slice.metadata().labels().get("kubernetes.io/service-name") == Some(service));
        Ok(slices)
    }

    pub(super) fn namespace_labels(&self, name: &str) -> Result<BTreeMap<String, String>, Unknown> {
        let namespace = self.facts.get::<Namespace>(&Resource::NAMESPACES, "", name)?;
        let mut labels =
            namespace.map(|namespace| namespace.metadata().labels().to_map()).unwrap_or_default();
        labels.insert("kubernetes.io/metadata.name".to_owned(), name.to_owned());
        Ok(labels)
    }

    /// The events of an object that have one of these reasons, each with its age in seconds, the newest first.
    pub(super) fn events(&self, object: &Value, reasons: &[&str]) -> Vec<(&'f Event, i64)> {
        let metadata = object.metadata();
        let events =
            self.facts.list::<Event>(&Resource::EVENTS, Some(metadata.namespace())).unwrap_or_default();
        let is_about = |event: &&Event| {
            event.involved_object().name() == metadata.name()
                && event.involved_object().uid() == metadata.uid()
        };
        let aged = |event: &'f Event| {
            let times = [event.last_timestamp(), event.event_time(), event.series().last_observed_time()];
            let time = times.into_iter().filter_map(isopod_api::view::Time::get).max()?;
            Some((event, self.facts.now().as_second() - time.as_second()))
        };
        let mut found = Vec::from_iter(
            events
                .into_iter()
                .filter(|event| reasons.contains(&event.reason()))
                .filter(is_about)
                .filter_map(aged),
        );
        found.sort_by_key(|(_, age)| *age);
        found
    }

    /// The message and the age of the newest of those.
    pub(super) fn event(&self, object: &Value, reasons: &[&str]) -> Option<(&'f str, i64)> {
        self.events(object, reasons).first().map(|(event, age)| (event.message(), *age))
    }
}

pub(super) fn subject_of(resource: &Resource, object: &impl isopod_api::view::View) -> Subject {
    let metadata = isopod_api::view::View::json(object).metadata();
    resource.subject(metadata.namespace(), metadata.name())
}

/// The distinct items in order, with commas.
pub(super) fn joined<T: Ord + ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().collect::<BTreeSet<_>>().iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

/// Like [`joined`], but with at most `count` items and the number of the others.
pub(super) fn first_of<T: Ord + ToString>(items: impl IntoIterator<Item = T>, count: usize) -> String {
    let all: BTreeSet<T> = items.into_iter().collect();
    match all.len().saturating_sub(count) {
        0 => joined(all),
        rest => format!("{} and {rest} more", joined(all.into_iter().take(count))),
    }
}

/// A list of a custom resource, which has no view.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
