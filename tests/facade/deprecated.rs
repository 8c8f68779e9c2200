//! Every renamed public item still compiles under its former name.

#![allow(deprecated, unused_imports)]

#[test]
fn former_item_names_resolve() {
    use quorate_certificate::{
        Audited, MOTION_BYTES_MAX, Motion, MotionError, Shown, can_be_shown,
    };
    use quorate_conformance::linearizable::What;
    use quorate_engine::{Callers, Reach, SubscriptionOver, Witness, caught, panic_words};
    use quorate_events::Past;
    use quorate_host::{Held, Leaving, SnapshotWay, held};
}

#[test]
fn former_facade_paths_resolve() {
    #[cfg(feature = "hosted")]
    use quorate::builtin::{Held, held};
    #[cfg(feature = "audit")]
    use quorate::certificate::{
        Audited, MOTION_BYTES_MAX, Motion, MotionError, Shown, can_be_shown,
    };
    #[cfg(feature = "quic")]
    use quorate::certificates::{
        Authority, CertificateInfo, CredentialError, Expiry, Identity, Issued, Secret, Subject,
        SubjectError, Validity,
    };
    use quorate::events::Past;
    #[cfg(feature = "quic")]
    use quorate::{QuicConfig, QuicStatus, builtin::quic};
}

#[test]
fn variants_resolve_through_former_enum_names() {
    use quorate::events::Past::Snapshot;
    use quorate_certificate::MotionError::Approval;
    use quorate_conformance::linearizable::What::Put;
    use quorate_engine::SubscriptionOver::*;
    use quorate_host::SnapshotWay::In;
}

#[test]
fn former_method_names_resolve() {
    let _ = quorate_certificate::Audit::looking_for;
    let _ = quorate_certificate::Evidence::deed;
    let _ = quorate_certificate::Motion::together([]);
    let _ = quorate_engine::Backlog::has_no_room;
    let _ = quorate_engine::MemberList::of_all([]);
    let _ = quorate_engine::SnapshotSource::at_hand;
    let _ = quorate_engine::Liveness::look;
    let _ = quorate_engine::Reach::look;
    let _ = quorate_engine::Reach::told;
    let _ = quorate_host::Snapshots::is_true;
    let _ = |pin: &quorate_storage::Pin| pin.look_at_machine(|_, _| {}).is_ok();
    let _ = |pin: &quorate_storage::Pin| pin.look_at_host(|_, _| {}).is_ok();
    let _ = quorate_storage::DataDir::put_in_force;
    let _ = quorate_storage::SimDisk::rot;
    #[cfg(feature = "quic")]
    let _ = quorate_transport_quic::CertificateInfo::is_late;
    #[cfg(feature = "quic")]
    let _ = quorate_transport_quic::QuicTransport::listens_on;
    #[cfg(feature = "quic")]
    let _ = quorate::Node::<()>::quic_status;
}

#[test]
fn former_conformance_cases_resolve_and_stay_listed() {
    use quorate_conformance::engine::{
        a_life_of_faults_keeps_every_rule, members_come_and_go, one_way_cuts_are_survived,
        opening_delivers_again_what_is_decided, what_is_inherited_goes_on_with_one_node,
        who_was_away_is_brought_up,
    };
    use quorate_conformance::replicator::{
        a_barrier_sees_what_was_answered, a_closed_node_is_closed,
        a_closed_session_goes_on_under_a_new_id, a_decision_can_be_asked_for,
        a_failing_handler_ends_where_it_was, a_frame_that_makes_no_sense_is_refused,
        a_proposal_keeps_its_deadline, a_repeated_frame_happens_once,
        a_session_goes_on_under_a_new_id, a_session_numbers_and_settles,
        a_subscription_begins_where_it_is_told, an_ended_session_refuses, closing_ends_what_waits,
        scopes_hold_what_they_name, status_tells_what_happened,
    };
    use quorate_conformance::transport::{
        a_closed_transport_is_closed, a_cut_link_comes_back, bulk_cut_at_ten_places_resumes,
        bulk_that_is_refused_says_why, nothing_arrives_twice_over_a_cut, the_sender_is_who_it_is,
    };

    assert!(quorate_conformance::engine::CASES.contains(&"who_was_away_is_brought_up"));
    assert!(quorate_conformance::replicator::CASES.contains(&"a_closed_node_is_closed"));
    assert!(quorate_conformance::transport::CASES.contains(&"the_sender_is_who_it_is"));
}
