//! The Gateway API: GatewayClasses, Gateways, their listeners, and the routes and policies that attach to them.

mod backend_tls;
mod backends;
mod class;
mod conditions;
mod conflicts;
mod dedicated;
mod filters;
mod gateways;
mod listener_sets;
mod listeners;
mod matches;
mod references;
mod routes;
mod rules;

pub use dedicated::{DedicatedGateway, ServiceType};

use crate::acme::Requests;
use crate::classes::is_our_gateway_class;
use crate::item::{Item, Kind};
use crate::matching;
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::table::Builder;
use backend_tls::Policies;
use gateways::Gateway;
use jiff::Timestamp;
use routes::RouteAttacher;

fn oldest_first<'a>(items: &[Item<'a>]) -> Vec<Item<'a>> {
    let mut items = items.to_vec();
    items.sort_by_cached_key(Item::age);
    items
}

/// The routes of each kind.
fn routes_by_kind<'a>(world: &'a ClusterObjects<'a>) -> [(Kind, &'a [Item<'a>]); 5] {
    [
        (Kind::HttpRoute, &world.http_routes[..]),
        (Kind::GrpcRoute, &world.grpc_routes[..]),
        (Kind::TlsRoute, &world.tls_routes[..]),
        (Kind::TcpRoute, &world.tcp_routes[..]),
        (Kind::UdpRoute, &world.udp_routes[..]),
    ]
}

/// Our Gateways, before they are added to the table.
pub(crate) struct Gateways<'a> {
    /// Oldest first.
    gateways: Vec<Gateway<'a>>,
    statuses: Vec<Status>,
}

impl<'a> Gateways<'a> {
    /// Reads the Gateways, and claims the hosts of their listeners and routes.
    pub(crate) fn claim(
        world: &'a ClusterObjects<'a>,
        lookup: &'a dyn Lookup,
        table: &mut Builder,
        now: Timestamp,
    ) -> Self {
        let classes: Vec<_> =
            world.gateway_classes.iter().filter(|class| is_our_gateway_class(class)).collect();
        let mut statuses: Vec<_> = classes
            .iter()
            .filter_map(|class| class::status(class, world.has_experimental_channel, now))
            .collect();
        let gateway = |item: Item<'_>| {
            classes.iter().find(|class| class.name() == item.gateway_spec().gateway_class_name()).copied()
        };
        let mut gateways: Vec<_> = oldest_first(&world.gateways)
            .into_iter()
            .filter_map(|item| Some(Gateway::new(item, gateway(item)?, world, lookup)))
            .collect();
        for set in oldest_first(&world.listener_sets) {
            statuses.extend(listener_sets::attach(set, &mut gateways, world, lookup, now));
        }
        for listener in
            gateways.iter().flat_map(|gateway| &gateway.listeners).filter(|one| one.has_hostname())
        {
            table.claims.add(listener.socket.port, &listener.host, &listener.claim);
        }
        for (kind, all) in routes_by_kind(world) {
            all.iter().for_each(|route| routes::claim(kind, route, &gateways, lookup, &mut table.claims));
        }
        Self { gateways, statuses }
    }

    /// Adds the Gateways to a table that has the Ingresses. Returns the statuses to update and the dedicated Gateways.
    pub(crate) fn evaluate(
        self,
        world: &'a ClusterObjects<'a>,
        lookup: &'a dyn Lookup,
        table: &mut Builder,
        certificates: &mut Requests,
        now: Timestamp,
    ) -> (Vec<Status>, Vec<DedicatedGateway>) {
        let Self { mut gateways, mut statuses } = self;
        conflicts::open_ports(&mut gateways, table);
        gateways.iter().for_each(|gateway| gateway.request_certificates(table, certificates));
        gateways.iter_mut().for_each(|gateway| gateway.find_addresses(world, lookup));

        let mut policies = Policies::new(&oldest_first(&world.backend_tls_policies), world, lookup);
        let mut attacher =
            RouteAttacher { world, lookup, gateways: &mut gateways, policies: &mut policies, table, now };
        for (kind, routes) in routes_by_kind(world) {
            statuses.extend(oldest_first(routes).iter().filter_map(|route| attacher.attach(kind, route)));
        }
        matching::prune_regex_cache();

        statuses.extend(policies.statuses(now));
        for gateway in &gateways {
            statuses.extend(gateway.status(now));
            statuses.extend(listener_sets::statuses(gateway, now));
        }
        (statuses, gateways.into_iter().filter_map(|gateway| gateway.dedicated).collect())
    }
}
