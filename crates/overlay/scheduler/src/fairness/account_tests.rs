use super::*;
use crate::fairness::tests::share;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn start(account: &mut Account, share: &Share) -> QueryBill {
    account.on_arrival(share);
    account.on_start(share)
}

/// Returns how far the flow of `leading` is ahead of the flow of `other`. A query of `other` must keep the account
/// active.
fn flow_lead(account: &Account, leading: &Share, other: &Share) -> Duration {
    account.virtual_times(leading).0.ahead_of(account.virtual_times(other).0)
}

#[test]
fn final_charge_equals_measured_cost() {
    for (increments, rows) in [(vec![], 0), (vec![5], 100), (vec![1, 2, 3], 6000), (vec![0, 900], 9)] {
        let mut account = Account::default();
        let green = share("green", 1);
        let mut bill = start(&mut account, &green);
        account.on_planned(&mut bill, 1_000_000);
        for increment in &increments {
            account.charge(&mut bill, Cost::cpu(ms(*increment)), rows);
        }
        account.on_finish(bill);
        assert_eq!(account.charged(&green.flow), ms(increments.iter().sum()), "{increments:?}");
        assert_eq!(
            (account.total_running(), account.running_in(&green.flow), account.client_count(&green.flow)),
            (0, 0, 0)
        );
    }
}

#[test]
fn long_query_is_charged_at_planning_and_while_running() {
    let mut account = Account::default();
    let green = share("green", 1);
    let pink = share("pink", 2);
    let background = start(&mut account, &pink);
    // Establish a cost of 1 µs per row for the flow.
    let mut first = start(&mut account, &green);
    account.charge(&mut first, Cost::cpu(ms(1)), 1000);
    account.on_finish(first);
    let charged_before = account.charged(&green.flow);
    let mut long_query = start(&mut account, &green);
    account.on_planned(&mut long_query, 5_000_000);
    assert_eq!(
        account.charged(&green.flow) - charged_before,
        ms(5000),
        "the query is charged for its estimated rows before it runs"
    );
    assert!(flow_lead(&account, &green, &pink) >= ms(4900));
    account.charge(&mut long_query, Cost::cpu(ms(3000)), 3_000_000);
    assert_eq!(account.charged(&green.flow) - charged_before, ms(5000), "the cost is still within the estimate");
    account.charge(&mut long_query, Cost::cpu(ms(4000)), 2_000_000);
    assert_eq!(account.charged(&green.flow) - charged_before, ms(7000), "the cost exceeds the estimate");
    account.on_finish(long_query);
    account.on_finish(background);
}

#[test]
fn overestimate_never_becomes_credit() {
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut account = Account::default();
        let green = share("green", 1);
        let pink = share("pink", 2);
        account.on_arrival(&pink);
        let mut total_cost = Duration::ZERO;
        for _ in 0..30 {
            // Pink keeps running, which advances the account's virtual time.
            let mut pink_bill = start(&mut account, &pink);
            account.charge(&mut pink_bill, Cost::cpu(ms(random.u64(0..20))), random.u64(0..1000));
            account.on_finish(pink_bill);
            account.on_arrival(&green);
            let time_at_start = account.virtual_times(&green).0;
            let mut bill = account.on_start(&green);
            account.on_planned(&mut bill, random.u64(0..1_000_000));
            for _ in 0..random.u8(0..3) {
                let cost = ms(random.u64(0..30));
                total_cost += cost;
                account.charge(&mut bill, Cost::cpu(cost), random.u64(0..10_000));
            }
            account.on_finish(bill);
            assert!(account.virtual_times(&green).0 >= time_at_start, "green gained credit from a refund, seed {seed}");
            assert_eq!(account.charged(&green.flow), total_cost, "seed {seed}");
        }
        account.on_departure(&pink);
    }
}

#[test]
fn cost_after_finish_is_debt_while_other_flows_are_active() {
    let mut account = Account::default();
    let green = share("green", 1);
    let pink = share("pink", 2);
    let memory_cost = Cost { byte_seconds_held: (512 << 20) as f64, ..Cost::default() };
    let pink_bill = start(&mut account, &pink);
    let bill = start(&mut account, &green);
    account.on_finish(bill);
    account.charge_after_finish(&green, memory_cost);
    assert!(flow_lead(&account, &green, &pink) > ms(900));
    assert_eq!(account.charged(&green.flow), ms(1000));
    account.on_finish(pink_bill);
    assert_eq!(flow_lead(&account, &green, &pink), Duration::ZERO, "debts are cleared when all flows are idle");
}

/// Runs one query of this cost to completion.
fn run_query(account: &mut Account, share: &Share, cost: Duration) {
    account.on_arrival(share);
    let mut bill = account.on_start(share);
    account.charge(&mut bill, Cost::cpu(cost), 1);
    account.on_finish(bill);
}

#[test]
fn result_work_counts_as_backlog_until_grace_period_ends() {
    let mut account = Account::default();
    let streaming = share("streaming", 1);
    let querying = share("querying", 2);
    account.on_arrival(&querying);
    for chunk in 0..3 {
        account.begin_result_work(&streaming);
        account.end_result_work(&streaming, Some(Moment::after(ms(chunk))));
    }
    run_query(&mut account, &querying, ms(200));
    run_query(&mut account, &querying, ms(100));
    account.expire(Moment::after(LINGER_TIME));
    assert_eq!(account.lead(&querying.flow), ms(300));
    account.begin_result_work(&querying);
    account.end_result_work(&querying, Some(Moment::after(LINGER_TIME)));
    account.on_departure(&querying);
    assert_eq!(account.lead(&querying.flow), Duration::ZERO, "lingering work does not throttle its own flow");
    account.on_arrival(&querying);
    account.expire(Moment::after(LINGER_TIME + ms(2)));
    assert_eq!(account.lead(&querying.flow), Duration::ZERO);
    assert_eq!(account.client_count(&streaming.flow), 0, "no state is retained for the flow's client");
}

#[test]
fn lag_is_bounded_without_queued_queries() {
    for (has_query_waiting, expected) in [(false, LAG_MAX + ms(100)), (true, ms(10_000))] {
        let mut account = Account::default();
        let slow = share("slow", 1);
        let busy = share("busy", 2);
        account.begin_result_work(&slow);
        account.on_arrival(&busy);
        if has_query_waiting {
            account.on_arrival(&slow);
        }
        (0..100).for_each(|_| run_query(&mut account, &busy, ms(100)));
        assert_eq!(account.lead(&busy.flow), expected);
    }
}

#[test]
fn number_of_idle_clients_is_bounded() {
    let mut account = Account::default();
    let background = start(&mut account, &share("green", 0));
    for client in 1..20_000 {
        let share = share("green", client);
        let mut bill = start(&mut account, &share);
        account.charge(&mut bill, Cost::cpu(ms(client)), 1);
        account.on_finish(bill);
        let retained = account.client_count(&share.flow);
        assert!(retained <= crate::cpu_scheduler::level::DEBTORS_MAX + 1, "{retained} clients");
    }
    account.on_finish(background);
}
