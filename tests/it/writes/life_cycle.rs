//! Members come and go while a sensor writes: empty disks, power cuts, reused addresses, routers and lossy links.
//!
//! [`JoinedCluster`] checks every result, and that the machines end as one cluster without an operator.

use fastrand::Rng;

use super::joined_cluster::{FirstStart, JoinedCluster};
use super::simulation::run_seeds;

const PUBLIC: Option<u8> = None;

#[test]
#[ignore = "long"]
fn replacing_every_machine_never_costs_the_majority() {
    let mut cluster = JoinedCluster::start(&[PUBLIC; 3], 0);
    let first = cluster.id(0);
    for (machine, id) in [(2, None), (1, None), (0, Some(first))] {
        cluster.replace(machine, FirstStart::Join(id));
        cluster.settle();
    }
}

#[test]
#[ignore = "long"]
fn second_founder_at_a_members_address_stays_apart() {
    let mut cluster = JoinedCluster::start(&[PUBLIC; 3], 0);
    (0..3).for_each(|machine| cluster.stop(machine));
    cluster.replace(2, FirstStart::Found);
    cluster.advance(2);
    (0..2).for_each(|machine| cluster.restart(machine));
    cluster.settle();
    let [own, other] = [0, 2].map(|machine| cluster.status(machine).unwrap());
    assert_eq!((own.process_id == other.process_id, own.cluster_id == other.cluster_id), (true, false));
    assert_eq!((other.members.len(), other.partitions.len()), (1, 0));
    assert!(own.waiting_for.contains(&other.cluster_id), "{}", own.waiting_for);
}

#[test]
#[ignore = "long"]
fn leader_on_a_lossy_link_is_replaced_and_does_not_return() {
    let mut cluster = JoinedCluster::start(&[PUBLIC; 3], 0);
    cluster.lose_packets(0, 15, &mut Rng::with_seed(0));
    let successor = cluster.id(1);
    assert_eq!(cluster.status(2).unwrap().leader, successor);
    cluster.advance(25);
    cluster.restart(0);
    cluster.settle();
    assert_eq!(cluster.status(0).unwrap().leader, successor);
}

#[test]
#[ignore = "long"]
fn homes_with_one_private_address_follow_a_leader_that_can_be_dialled() {
    let mut cluster = JoinedCluster::start(&[PUBLIC, Some(1), PUBLIC, Some(2)], 0);
    cluster.stop(0);
    cluster.settle();
    assert_eq!(cluster.status(1).unwrap().leader, cluster.id(2));
    for machine in [1, 3] {
        let acknowledged = cluster.acknowledged_count();
        assert!(cluster.readings_at(machine).unwrap().len() >= acknowledged);
    }
}

#[test]
#[ignore = "long"]
fn no_fault_of_the_life_cycle_loses_a_reading() {
    run_seeds(0..2, |seed, totals| {
        let mut rng = Rng::with_seed(seed);
        let mut sites = vec![PUBLIC; rng.usize(3..5)];
        for site in 1..=rng.u8(..3) {
            sites.extend(vec![Some(site); rng.usize(1..3)]);
        }
        rng.shuffle(&mut sites[1..]);
        let mut cluster = JoinedCluster::start(&sites, seed);
        for _ in 0..4 {
            inject(&mut cluster, &sites, &mut rng);
            cluster.settle();
        }
        totals.lock().acknowledged += cluster.acknowledged_count() as u64;
    });
}

/// Injects one fault, and ends it.
fn inject(cluster: &mut JoinedCluster, sites: &[Option<u8>], rng: &mut Rng) {
    let machine = if rng.bool() { 0 } else { rng.usize(..sites.len()) };
    let fault = rng.u8(..7);
    println!("{:?}: fault {fault} at machine {machine} of {sites:?}", cluster.sim.elapsed());
    match fault {
        0 | 1 => cluster.replace(machine, FirstStart::Join((fault == 1).then(|| cluster.id(machine)))),
        2 => {
            // The machine that has lost its disk in a power cut boots first, and founds a cluster by mistake.
            (0..sites.len()).for_each(|machine| cluster.stop(machine));
            cluster.replace(machine, FirstStart::Found);
            for other in (0..sites.len()).filter(|other| *other != machine) {
                cluster.advance(rng.u64(..4));
                cluster.restart(other);
            }
            cluster.advance(rng.u64(..12));
            cluster.replace(machine, FirstStart::Join(None));
        }
        3 => {
            cluster.remove(machine);
            cluster.advance(rng.u64(..4));
            cluster.replace(machine, FirstStart::Join(None));
        }
        4 => cluster.lose_packets(machine, rng.u64(2..20), rng),
        5 => {
            let fails_too =
                |other: &usize| *other == machine || (sites[machine].is_some() && sites[*other] == sites[machine]);
            let side = Vec::from_iter((0..sites.len()).filter(fails_too));
            cluster.set_split(&side, true);
            cluster.advance(rng.u64(2..20));
            cluster.set_split(&side, false);
        }
        _ => {
            for _ in 0..3 {
                cluster.stop(machine);
                cluster.advance(rng.u64(..4));
                cluster.restart(machine);
                cluster.advance(rng.u64(..4));
            }
        }
    }
}
