//! Cuts a leaving node off at a chosen moment of its removal, and checks that the rows it then acknowledges survive.

use std::sync::Arc;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::JoinState;
use overlay_cluster::tables::ChangeId;
use overlay_runtime::state_dir::local_joined_nodes;
use parking_lot::Mutex;
use serde_json::json;
use turmoil::Sim;

use crate::membership::simulation::state_dir;
use crate::writes::simulation::{FAULT_PERIOD, Write, WriteSimulation, run_for, template_cluster};

/// Advances the simulation to the first step after which `condition` holds.
fn run_until(sim: &mut Sim<'_>, description: &str, condition: impl Fn() -> bool) {
    let deadline = sim.elapsed() + FAULT_PERIOD;
    while !condition() {
        assert!(sim.elapsed() < deadline, "timed out waiting until {description}");
        run_for(sim, 1);
    }
}

/// Cuts node N off as soon as `observer` has stored `state` for it, appends rows through N, and repeats the removal on
/// the other side.
fn cut_off_and_write(world: WriteSimulation, observer: &str, state: JoinState) {
    let mut sim = world.start();
    world.start_joiner(&mut sim, true);
    let has_state = |node: &str, state| local_joined_nodes(&world.config, &node.into()).has_state(&"N".into(), state);
    run_until(&mut sim, "N leaves", || has_state(observer, state));
    world.set_split(&sim, world.hosts, true);
    run_for(&mut sim, 12_000);
    assert!(!has_state("N", JoinState::Leaving), "N has neither left nor cancelled its handover");

    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    // If there are two teams, N alone stores only one of these days.
    for day in [18, 22] {
        let world = world.clone();
        let acknowledged = Arc::clone(&acknowledged);
        sim.client(format!("writer{day}"), async move {
            let write = Write::Add { name: "fire", key: (day, 0), value: 0, replace: false };
            if write.send(&world.client(world.hosts.len()), &world, ChangeId(day.into())).await.is_ok() {
                acknowledged.lock().push(((day, 0), 0));
            }
            Ok(())
        });
        sim.run().unwrap();
    }
    let acknowledged = acknowledged.lock().clone();
    assert!(!acknowledged.is_empty());

    let operator = world.clone();
    sim.client("operator", async move {
        let client = operator.client(0);
        let id = "N".into();
        // This succeeds only if N has left already. The rows show whether it should have.
        let _ = client.call_leader(|node| node.members().leave(&id)).await;
        Ok(())
    });
    sim.run().unwrap();
    world.set_split(&sim, world.hosts, false);
    run_until(&mut sim, "N has stopped", || world.totals.lock().departures > 0);
    sim.client("reader", async move {
        assert_eq!(world.rows_eventually("fire").await, Some(acknowledged));
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
#[ignore = "long"]
fn node_that_is_cut_off_as_it_is_removed_loses_no_write() {
    let template = template_cluster();
    let state = state_dir();
    let world = WriteSimulation::new(&template, state.path(), 0, WriteMode::Available, &Arc::default());
    cut_off_and_write(world, "A", JoinState::Left);
}

#[test]
#[ignore = "long"]
fn node_that_is_cut_off_during_its_handover_loses_no_write() {
    let template = template_cluster();
    let state = state_dir();
    let world = WriteSimulation::new(&template, state.path(), 0, WriteMode::Available, &Arc::default());
    cut_off_and_write(world, "N", JoinState::Leaving);
}

/// If A made itself the only voter, it would leave the mode `available`, and no longer expect N to write alone.
#[test]
fn second_node_of_a_pair_that_is_cut_off_as_it_begins_to_leave_loses_no_write() {
    let config = json!({
        "teams": {"all": {"from": "20200801", "to": "20200831"}},
        "limits": {"threads": 1},
        "processes": {"A": {"id": "A", "role": "leader", "team": "all", "holds_data": true, "neighbors": []}},
    });
    let uploads = tempfile::tempdir().unwrap();
    let state = state_dir();
    let world = WriteSimulation::with_hosts(&["a"], config, uploads.path(), state.path(), 0, &Arc::default());
    cut_off_and_write(world, "A", JoinState::Leaving);
}
