//! Tests: clients that wait for capacity at the endpoint chosen for them, or for its answer.

use super::tests::{
    endpoint, from, index_of, listing, own, picker_of, set_first_eligibility, settings, spread,
};
use super::{
    Affinity, Eligibility, Listing, Pick, PickReason, PickRequest, Picker, PickerSettings,
    SILENT_AFTER, Ticket, Turn, ZoneSettings,
};
use crate::event::ConnectFailure;
use crate::joining::failover::STALL_MAX;
use std::time::{Duration, Instant};

struct Pending {
    since: Instant,
    answers_at: Option<Instant>,
    picked: Pick,
}

/// Endpoints with individual latencies, and clients that arrive at once. Latency `None`: the broker
/// never answers.
struct Storm {
    picker: Picker,
    now: Instant,
    latencies: Vec<Option<Duration>>,
    pending: Vec<Pending>,
    waiting: Vec<Pick>,
    chose_again: u32,
    joined: Vec<Pick>,
}

impl Storm {
    fn new(latencies_ms: &[Option<u64>], settings: PickerSettings) -> Self {
        let now = Instant::now();
        Self {
            picker: picker_of(latencies_ms.len(), settings, now),
            now,
            latencies: latencies_ms.iter().map(|ms| ms.map(Duration::from_millis)).collect(),
            pending: Vec::new(),
            waiting: Vec::new(),
            chose_again: 0,
            joined: Vec::new(),
        }
    }

    fn arrive(&mut self, clients: u32) {
        for _ in 0..clients {
            let picked = self.picker.pick(self.now, &from(1)).unwrap();
            self.track(picked);
        }
    }

    fn track(&mut self, picked: Pick) {
        match picked.ticket {
            Some(_) => self.waiting.push(picked),
            None => self.connect(picked),
        }
    }

    fn connect(&mut self, picked: Pick) {
        let latency = self.latencies[index_of(picked.endpoint)];
        self.pending.push(Pending {
            since: self.now,
            answers_at: latency.map(|latency| self.now + latency),
            picked,
        });
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += Duration::from_millis(1);
            let now = self.now;
            let answered = |one: &mut Pending| one.answers_at.is_some_and(|at| at <= now);
            for Pending { picked, since, .. } in self.pending.extract_if(.., answered) {
                self.picker.record_latency(picked.key, now - since, now);
                self.picker.established(picked.key, now);
                self.joined.push(picked);
            }
            for one in self.pending.iter().filter(|one| now - one.since == SILENT_AFTER) {
                self.picker.record_unanswered(one.picked.key, one.since);
            }
            self.picker.review_silence(now);
            self.serve();
            self.picker.check_invariants();
        }
    }

    fn serve(&mut self) {
        let mut ready: Vec<(Ticket, Turn)> = Vec::new();
        self.picker.serve(self.now, &mut ready);
        for (ticket, turn) in ready {
            let at = self.waiting.iter().position(|one| one.ticket == Some(ticket));
            let picked = self.waiting.swap_remove(at.unwrap());
            if turn == Turn::Connect {
                self.connect(picked);
                continue;
            }
            self.chose_again += 1;
            self.picker.leave(picked.key, ticket);
            let again = self.picker.pick(self.now, &from(1)).unwrap();
            self.track(again);
        }
    }
}

#[test]
fn a_storm_leaves_the_endpoints_level_whatever_their_latencies_are() {
    for latencies in
        [[50, 50, 50], [10, 50, 200], [1, 1, 2000], [1, 2000, 2000], [2000, 2000, 2000]]
    {
        for pending_max in [Some(1), Some(4), None] {
            let settings = PickerSettings { pending_max, ..settings() };
            let mut storm = Storm::new(&latencies.map(Some), settings);
            let clients = if pending_max.is_none() { 1500 } else { 60 };
            storm.arrive(clients);
            assert!(spread(&own(&storm.picker)) <= 1, "{latencies:?}");
            storm.pass(Duration::from_secs(60));
            assert_eq!(storm.joined.len(), clients as usize, "all are in");
            assert_eq!(storm.chose_again, 0, "{latencies:?}");
            assert!(spread(&own(&storm.picker)) <= 1, "{latencies:?}");
        }
    }
}

impl Storm {
    /// How many of so many clients, one each 10 ms, go to the first endpoint.
    fn first_gets_of(&mut self, clients: u32) -> u32 {
        let before = own(&self.picker)[0];
        for _ in 0..clients {
            self.arrive(1);
            self.pass(Duration::from_millis(10));
        }
        own(&self.picker)[0] - before
    }
}

#[test]
fn a_silent_endpoint_gets_half_to_an_eighth_of_its_share_until_it_answers() {
    for (unanswered, expected) in [(1, 40), (2, 20), (3, 10), (9, 10)] {
        let mut storm = Storm::new(&[None, Some(1), Some(1)], settings());
        storm.arrive(3 * unanswered);
        storm.pass(SILENT_AFTER);
        assert_eq!(storm.first_gets_of(1), 0, "it begins without credit");
        assert!(storm.first_gets_of(240).abs_diff(expected) <= 1, "{unanswered}");
        storm.picker.record_late_answer(endpoint(0), storm.now);
        assert_eq!(storm.first_gets_of(30), 30, "it is the emptiest");
    }
}

#[test]
fn a_stall_of_less_than_five_seconds_leaves_the_endpoints_level() {
    let mut storm = Storm::new(&[Some(8000), Some(10), Some(10)], settings());
    storm.arrive(30);
    storm.pass(Duration::from_millis(4690));
    assert_eq!(storm.first_gets_of(30), 10);
}

#[test]
fn logins_that_are_never_answered_cost_a_healthy_endpoint_nothing_in_a_burst() {
    let mut storm = Storm::new(&[None, Some(50), Some(50)], settings());
    storm.arrive(18);
    storm.pass(SILENT_AFTER);
    storm.arrive(900);
    assert!(spread(&own(&storm.picker)) <= 1, "{:?}", own(&storm.picker));
}

#[test]
fn a_slow_login_does_not_make_an_endpoint_silent_that_answers_or_refuses_others() {
    for is_accepted in [true, false] {
        let now = Instant::now();
        let mut picker = picker_of(1, settings(), now);
        let slow = picker.pick(now, &from(1)).unwrap();
        let other = picker.pick(now, &from(1)).unwrap();
        assert!(picker.record_unanswered(slow.key, now));
        let later = now + Duration::from_secs(1);
        if is_accepted {
            picker.established(other.key, later);
        } else {
            picker.suspected(other.key, ConnectFailure::ClosedBeforeConnack, later);
        }
        assert!(!picker.record_unanswered(slow.key, now));
        assert_eq!(picker.review_silence(later), None, "{is_accepted}");
    }
}

#[test]
fn a_silent_endpoint_comes_before_the_other_last_resorts() {
    let mut storm = Storm::new(&[None, None, None], settings());
    set_first_eligibility(&mut storm.picker, Eligibility::LastResort);
    storm.arrive(2);
    storm.pass(SILENT_AFTER);
    storm.arrive(10);
    assert_eq!(own(&storm.picker), [0, 6, 6]);
    assert_eq!(storm.pending.last().unwrap().picked.why, PickReason::LastResort);
}

#[test]
fn a_backup_gets_what_silent_endpoints_do_not_only_when_all_are_silent_for_long() {
    for (second, silence, expected) in
        [(Some(1), STALL_MAX, 0), (None, SILENT_AFTER, 0), (None, STALL_MAX, 140)]
    {
        let mut storm = Storm::new(&[None, second, Some(1)], settings());
        storm.picker.set_endpoints(&[
            listing(0),
            listing(1),
            Listing { priority: 1, ..listing(2) },
        ]);
        storm.arrive(6);
        storm.pass(silence);
        storm.first_gets_of(160);
        assert!(own(&storm.picker)[2].abs_diff(expected) <= 2, "{:?}", own(&storm.picker));
    }
}

#[test]
fn retries_go_round_the_endpoints_that_refuse_and_pass_over_a_silent_one() {
    let mut storm = Storm::new(&[None; 5], settings());
    let hung = PickRequest { excluded: &[0, 1, 2, 3].map(endpoint), ..from(1) };
    let hung = storm.picker.pick(storm.now, &hung).unwrap();
    storm.track(hung);
    storm.pass(SILENT_AFTER);
    let Storm { mut picker, now, .. } = storm;
    for _ in 0..3 {
        let mut tried = [0; 3].map(|_| {
            let mut excluded = vec![endpoint(0)];
            picker.aim_retry(&mut excluded);
            let next = picker.pick(now, &PickRequest { excluded: &excluded, ..from(1) }).unwrap();
            picker.mark_refusal(next.key);
            picker.suspected(next.key, ConnectFailure::ConnackUnavailable(0x97), now);
            index_of(next.endpoint)
        });
        tried.sort_unstable();
        assert_eq!(tried, [1, 2, 3]);
    }
}

/// A silent endpoint must get retries. Otherwise a full broker, which is the emptiest, would keep
/// all clients from a healthy one that is taken for silent.
#[test]
fn a_silent_endpoint_gets_its_part_of_the_retries() {
    let mut storm = Storm::new(&[None, None], settings());
    let second = PickRequest { excluded: &[endpoint(0)], ..from(1) };
    let ignored = storm.picker.pick(storm.now, &second).unwrap();
    storm.track(ignored);
    storm.pass(SILENT_AFTER);
    let Storm { mut picker, now, .. } = storm;
    let is_retried = [0; 4].map(|_| {
        let refused = picker.pick(now, &from(1)).unwrap();
        picker.suspected(refused.key, ConnectFailure::ConnackUnavailable(0x97), now);
        let mut excluded = vec![refused.endpoint];
        picker.aim_retry(&mut excluded);
        !excluded.contains(&endpoint(1))
    });
    assert_eq!(is_retried, [false, false, false, true]);
}

#[test]
fn clients_that_queue_for_a_silent_endpoint_choose_again() {
    let settings = PickerSettings { pending_max: Some(4), ..settings() };
    let mut storm = Storm::new(&[None, Some(10)], settings);
    storm.arrive(20);
    storm.pass(SILENT_AFTER);
    assert_eq!(own(&storm.picker), [4, 16]);
    assert_eq!(storm.first_gets_of(100), 0, "no client queues behind CONNECTs that hang");
}

#[test]
fn all_clients_are_sent_and_stay_when_no_endpoint_answers() {
    let mut storm = Storm::new(&[None, None, None], settings());
    for _ in 0..2 {
        storm.arrive(1500);
        storm.pass(Duration::from_secs(6));
    }
    assert_eq!((storm.chose_again, storm.pending.len()), (0, 3000));
    assert_eq!(own(&storm.picker), [1000; 3]);
}

#[test]
fn clients_queued_for_a_closed_endpoint_choose_again() {
    let settings = PickerSettings { pending_max: Some(16), ..settings() };
    let mut storm = Storm::new(&[Some(50), Some(50), Some(50)], settings);
    storm.arrive(300);
    set_first_eligibility(&mut storm.picker, Eligibility::LastResort);
    storm.pass(Duration::from_secs(2));
    let counts = own(&storm.picker);
    assert_eq!(counts[0], 16);
    assert_eq!(counts.iter().sum::<u32>(), 300);
    assert!(counts[1].abs_diff(counts[2]) <= 1, "{counts:?}");
    // Clients also leave an endpoint that discovery no longer lists.
    storm.arrive(300);
    storm.picker.set_endpoints(&[listing(0), listing(1)]);
    storm.pass(Duration::from_secs(2));
    assert!(storm.waiting.is_empty());
}

#[test]
fn an_endpoint_on_trial_gets_its_share_at_once() {
    let mut storm = Storm::new(&[Some(700), Some(5), Some(5)], settings());
    set_first_eligibility(&mut storm.picker, Eligibility::Trial);
    storm.arrive(300);
    assert_eq!((own(&storm.picker), storm.waiting.len()), (vec![100; 3], 0));
}

/// Two endpoints with 500 clients each, and a third that has just joined.
fn with_a_newcomer(join_rate: u32) -> Storm {
    let mut storm = Storm::new(&[Some(1), Some(1)], PickerSettings { join_rate, ..settings() });
    storm.arrive(1000);
    storm.pass(Duration::from_millis(50));
    assert_eq!(storm.joined.len(), 1000, "no client waits while the endpoints are level");
    storm.latencies.push(Some(Duration::from_millis(1)));
    let listings: Vec<Listing> = (0..3).map(listing).collect();
    storm.picker.set_endpoints(&listings);
    storm.pass(Duration::from_secs(2));
    storm
}

#[test]
fn clients_queue_for_a_new_endpoint_at_its_join_rate() {
    let mut storm = with_a_newcomer(100);
    storm.arrive(100);
    storm.pass(Duration::from_millis(500));
    assert!((35..=45).contains(&storm.waiting.len()), "{}", storm.waiting.len());
    storm.pass(Duration::from_millis(500));
    assert!(storm.waiting.is_empty());
}

#[test]
fn the_join_rate_gives_way_after_a_second_and_changes_no_choice() {
    for join_rate in [1, 100, 400] {
        let mut storm = with_a_newcomer(join_rate);
        storm.arrive(530);
        assert_eq!(own(&storm.picker), [510; 3], "join_rate {join_rate}");
        storm.pass(Duration::from_secs(1));
        assert_eq!((storm.waiting.len(), storm.chose_again), (0, 0), "join_rate {join_rate}");
    }
}

fn first_is_near() -> ZoneSettings {
    let network = endpoint(0).addr().ip().to_string().parse().unwrap();
    ZoneSettings { networks: vec![network], above: 0.05 }
}

#[test]
fn the_join_rate_delays_no_storm_on_level_endpoints_with_weights_or_zones() {
    for weights in [[1, 1, 1], [1, 1, 2], [1, 2, 5], [1, 1, 18]] {
        for zone in [None, Some(first_is_near())] {
            let what = format!("{weights:?}, {zone:?}");
            let settings = PickerSettings { join_rate: 10, zone, ..settings() };
            let mut storm = Storm::new(&[Some(1); 3], settings);
            let listings =
                [0, 1, 2].map(|index| Listing { weight: weights[index], ..listing(index) });
            storm.picker.set_endpoints(&listings);
            for _ in 0..200 {
                storm.arrive(10);
                assert!(storm.waiting.is_empty(), "{what}: {:?}", own(&storm.picker));
                storm.pass(Duration::from_millis(1));
            }
        }
    }
}

#[test]
fn an_empty_endpoint_has_the_whole_join_rate_in_any_zone() {
    for empty in [0, 2] {
        let settings = PickerSettings { zone: Some(first_is_near()), ..settings() };
        let mut storm = Storm::new(&[Some(1); 3], settings);
        for index in (0..3).filter(|index| *index != empty) {
            for _ in 0..5000 {
                storm.picker.adopt(endpoint(index));
            }
        }
        storm.arrive(600);
        storm.pass(Duration::from_millis(250));
        assert!(storm.waiting.len().abs_diff(250) <= 2, "{empty}: {}", storm.waiting.len());
    }
}

#[test]
fn a_client_that_gives_up_waiting_leaves_no_count() {
    let now = Instant::now();
    let settings = PickerSettings { pending_max: Some(1), ..settings() };
    let mut picker = picker_of(1, settings, now);
    let picks: Vec<Pick> = (0..4).map(|_| picker.pick(now, &from(1)).unwrap()).collect();
    let ticket = |at: usize| picks[at].ticket.unwrap();
    picker.leave(picks[2].key, ticket(2));
    let mut ready = Vec::new();
    picker.serve(now, &mut ready);
    assert!(ready.is_empty());
    picker.failed(picks[0].key, ConnectFailure::TcpRefused, now);
    picker.serve(now, &mut ready);
    assert_eq!(ready, [(ticket(1), Turn::Connect)], "first come, first served");
    picker.release(picks[1].key, true);
    picker.leave(picks[3].key, ticket(3));
    assert_eq!((own(&picker), picker.queued()), (vec![0], 0));
    picker.check_invariants();
}

#[test]
fn clients_that_all_come_back_at_once_find_their_endpoints() {
    let now = Instant::now();
    let settings = PickerSettings { affinity: Affinity::ClientId, join_rate: 0, ..settings() };
    let mut picker = picker_of(3, settings, now);
    let keys: Vec<String> = (0..60).map(|client| format!("client-{client}")).collect();
    let mut arrive = |at: Instant| -> Vec<Pick> {
        let picks = keys.iter().map(|key| {
            let request = PickRequest { route_key: Some(key.as_bytes()), ..from(1) };
            picker.pick(at, &request).unwrap()
        });
        let picks: Vec<Pick> = picks.collect();
        for picked in &picks {
            if picked.ticket.is_none() {
                picker.established(picked.key, at);
            }
        }
        for picked in &picks {
            match picked.ticket {
                Some(ticket) => picker.leave(picked.key, ticket),
                None => picker.release(picked.key, false),
            };
        }
        picks
    };
    arrive(now);
    let settled = arrive(now + Duration::from_secs(10));
    let back = arrive(now + Duration::from_secs(20));
    let home = settled.iter().zip(&back);
    let home = home.filter(|(before, after)| before.endpoint == after.endpoint);
    assert!(home.count() >= 55);
}

#[test]
fn clients_do_not_go_to_a_backup_when_all_endpoints_are_briefly_slow() {
    let mut storm = Storm::new(&[Some(50), Some(50), Some(50)], settings());
    let backup = |eligibility| Listing { priority: 7, eligibility, ..listing(3) };
    for eligibility in [Eligibility::Open, Eligibility::LastResort] {
        let listings: Vec<_> = (0..3).map(listing).chain([backup(eligibility)]).collect();
        storm.picker.set_endpoints(&listings);
        for latency_ms in [50, 1500] {
            storm.latencies = vec![Some(Duration::from_millis(latency_ms)); 4];
            storm.arrive(600);
            storm.pass(Duration::from_secs(3));
        }
        assert_eq!(storm.chose_again, 0, "{eligibility:?}");
        assert_eq!(own(&storm.picker)[3], 0, "{eligibility:?}");
    }
}

#[test]
fn an_endpoint_that_has_accepted_a_client_since_its_refusal_gets_retries_again() {
    let now = Instant::now();
    let mut picker = picker_of(3, settings(), now);
    let only_second = PickRequest { excluded: &[endpoint(0), endpoint(2)], ..from(1) };
    for (is_accepted, expected) in [(false, vec![endpoint(1)]), (true, vec![])] {
        let key = picker.pick(now, &only_second).unwrap().key;
        if is_accepted {
            picker.established(key, now);
        } else {
            picker.mark_refusal(key);
            picker.suspected(key, ConnectFailure::ConnackUnavailable(0x89), now);
        }
        let mut excluded = Vec::new();
        picker.aim_retry(&mut excluded);
        assert_eq!(excluded, expected);
    }
}

#[test]
fn ten_new_clients_earn_a_retry_however_many_were_refused_at_once() {
    let now = Instant::now();
    let mut picker = picker_of(2, settings(), now);
    (0..5000).for_each(|_| picker.retry_budget.record_refused_retry());
    for _ in 0..10 {
        assert!(!picker.retry_budget.allows_retry());
        picker.pick(now, &from(1)).unwrap();
    }
    assert!(picker.retry_budget.allows_retry());
}
