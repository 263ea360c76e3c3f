//! HorizontalPodAutoscalers.

mod columns;
mod validate;

use super::Strategy;

pub(super) const STRATEGIES: &[&Strategy] = &[&AUTOSCALER];

const AUTOSCALER: Strategy = Strategy {
    group: "autoscaling",
    kind: "HorizontalPodAutoscaler",
    validate: validate::autoscaler,
    validate_update: validate::autoscaler_update,
    validate_status_update: validate::autoscaler_status,
    columns: columns::AUTOSCALER,
    row: columns::autoscaler,
    ..Strategy::DEFAULT
};

pub(super) const WITH_GENERATION: Strategy = Strategy { generation: true, ..AUTOSCALER };
