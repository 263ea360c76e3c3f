//! The tests of [`any_store`](crate::any_store) again, on each store that an API server may be given.

use crate::support::stores;

#[test]
fn any_store_tests_pass_on_the_embedded_store() {
    stores::rerun_on_embedded();
}

#[test]
fn any_store_tests_pass_on_a_three_member_store() {
    stores::rerun_on_three_members();
}

#[test]
fn any_store_tests_pass_on_etcd_3_4() {
    stores::rerun_on_etcd_3_4();
}

#[test]
fn any_store_tests_pass_on_etcd_3_5() {
    stores::rerun_on_etcd_3_5();
}
