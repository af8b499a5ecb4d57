//! Tests: clients that wait for capacity at the endpoint chosen for them.

use super::tests::{
    endpoint, from, index_of, listing, own, picker_of, set_first_eligibility, settings, spread,
};
use super::{
    Affinity, Eligibility, Listing, Pick, PickRequest, Picker, PickerSettings, Ticket, Turn,
};
use crate::event::ConnectFailure;
use std::time::{Duration, Instant};

struct Pending {
    since: Instant,
    answers_at: Option<Instant>,
    picked: Pick,
}

/// Endpoints with individual latencies, and clients that arrive at once. Latency `None`: the broker never answers.
struct Storm {
    picker: Picker,
    now: Instant,
    latencies: Vec<Option<Duration>>,
    pending: Vec<Pending>,
    waiting: Vec<Pick>,
    chose_again: u32,
    /// Clients taken from an endpoint after they had sent their CONNECT.
    stranded: u32,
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
            stranded: 0,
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
            for Pending { picked, .. } in self.pending.extract_if(.., answered) {
                self.picker.established(picked.key, now);
                self.joined.push(picked);
            }
            self.serve();
            self.move_stranded();
            self.picker.check_invariants();
        }
    }

    /// Like `pool::Slot::leave_if_stranded`, but at every step.
    fn move_stranded(&mut self) {
        let (now, picker) = (self.now, &mut self.picker);
        let is_stranded = |one: &mut Pending| {
            let may_check = now - one.since >= Picker::BUSY_TIMEOUT;
            may_check && picker.release_stranded(one.picked.key, now).is_some()
        };
        let stranded: Vec<_> = self.pending.extract_if(.., is_stranded).collect();
        for Pending { picked, .. } in stranded {
            self.stranded += 1;
            let request = PickRequest { excluded: &[picked.endpoint], ..from(1) };
            let again = self.picker.pick(self.now, &request).unwrap();
            self.track(again);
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
        for pending_max in [1, 4, 64] {
            let settings =
                PickerSettings { pending_max, pending_grows: pending_max == 64, ..settings() };
            let mut storm = Storm::new(&latencies.map(Some), settings);
            let clients = if pending_max == 64 { 1500 } else { 60 };
            storm.arrive(clients);
            assert!(spread(&own(&storm.picker)) <= 1, "{latencies:?}");
            storm.pass(Duration::from_secs(60));
            assert_eq!(storm.joined.len(), clients as usize, "all are in");
            assert_eq!((storm.chose_again, storm.stranded), (0, 0), "{latencies:?}");
            assert!(spread(&own(&storm.picker)) <= 1, "{latencies:?}");
        }
    }
}

#[test]
fn the_pending_limit_does_not_grow_for_an_endpoint_that_slows_down_under_load() {
    for (latency_ms, grows) in [(2, true), (1000, false)] {
        let mut storm = Storm::new(&[Some(10)], settings());
        let now = storm.now;
        let first = storm.picker.pick(now, &from(1)).unwrap();
        storm.picker.record_latency(first.key, Duration::from_millis(2));
        storm.picker.established(first.key, now);
        storm.arrive(1500);
        for _ in 0..400 {
            let Pending { picked, .. } = storm.pending.swap_remove(0);
            let latency = Duration::from_millis(latency_ms);
            storm.picker.record_latency(picked.key, latency);
            storm.picker.established(picked.key, now);
            storm.serve();
        }
        let pending = storm.pending.len();
        assert_eq!(pending > 64, grows, "{pending}");
    }
}

#[test]
fn clients_leave_a_silent_endpoint_after_the_connack_timeout_while_others_answer() {
    let mut storm = Storm::new(&[Some(10), Some(10), Some(10)], settings());
    storm.arrive(30);
    storm.pass(Duration::from_secs(1));
    storm.latencies[0] = None;
    storm.arrive(600);
    storm.pass(settings().connack_timeout.saturating_sub(Duration::from_millis(10)));
    assert_eq!(own(&storm.picker), [210; 3], "a shorter stall leaves the endpoints level");
    storm.pass(Duration::from_millis(200));
    assert!(storm.waiting.is_empty());
    let counts = own(&storm.picker);
    assert_eq!(counts[0], 10 + 16, "no more than it may have unanswered");
    assert!(counts[1].abs_diff(counts[2]) <= 1, "{counts:?}");
    // No other client is sent there until it has answered.
    storm.arrive(30);
    assert_eq!(own(&storm.picker)[0], 26);
}

#[test]
fn an_empty_endpoint_that_hangs_keeps_clients_from_the_others_for_one_connack_timeout() {
    let mut storm = Storm::new(&[Some(10), Some(10), Some(10)], settings());
    storm.arrive(900);
    storm.pass(Duration::from_secs(1));
    let at_first = |picked: &Pick| picked.endpoint == endpoint(0);
    for picked in storm.joined.extract_if(.., |picked| at_first(picked)) {
        storm.picker.release(picked.key, false);
    }
    // It is by far the emptiest, so the others have no CONNECT to answer.
    storm.latencies[0] = None;
    storm.arrive(50);
    assert_eq!(own(&storm.picker)[0], 50);
    storm.pass(settings().connack_timeout + Duration::from_millis(100));
    assert!(storm.waiting.is_empty());
    assert_eq!(own(&storm.picker)[0], 16);
}

#[test]
fn a_client_that_times_out_does_not_make_room_for_a_queued_one() {
    let settings = PickerSettings { pending_max: 4, pending_grows: false, ..settings() };
    let timeout = settings.connack_timeout;
    let mut storm = Storm::new(&[None, Some(10)], settings);
    storm.arrive(20);
    storm.pass(timeout.saturating_sub(Duration::from_millis(1)));
    let first = storm.pending.swap_remove(0).picked;
    storm.picker.suspected(first.key, ConnectFailure::ConnackTimeout);
    storm.pass(Duration::from_millis(1));
    assert_eq!(own(&storm.picker), [3, 16]);
}

#[test]
fn all_clients_wait_when_no_endpoint_answers() {
    let mut storm = Storm::new(&[None, None, None], settings());
    storm.arrive(300);
    storm.pass(Duration::from_secs(10));
    assert_eq!(storm.chose_again, 0);
    assert_eq!(own(&storm.picker), [100, 100, 100]);
}

#[test]
fn clients_queued_for_a_closed_endpoint_choose_again() {
    let settings = PickerSettings { pending_max: 16, pending_grows: false, ..settings() };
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
fn an_endpoint_on_trial_is_waited_for_and_not_passed_over() {
    let mut storm = Storm::new(&[Some(50), Some(50), Some(50)], settings());
    set_first_eligibility(&mut storm.picker, Eligibility::Trial);
    storm.arrive(300);
    let on_trial = |storm: &Storm| {
        let pending = storm.pending.iter();
        pending.filter(|one| one.picked.endpoint == endpoint(0)).count()
    };
    assert_eq!(on_trial(&storm), 1, "one at a time");
    storm.pass(Duration::from_millis(60));
    set_first_eligibility(&mut storm.picker, Eligibility::Open);
    storm.pass(Duration::from_secs(2));
    assert_eq!(own(&storm.picker), [100, 100, 100]);
}

#[test]
fn an_endpoint_that_is_expected_to_work_keeps_its_share_while_its_first_answer_is_slow() {
    let mut storm = Storm::new(&[Some(700), Some(5), Some(5)], settings());
    set_first_eligibility(&mut storm.picker, Eligibility::Expected);
    storm.arrive(300);
    storm.pass(Duration::from_millis(710));
    set_first_eligibility(&mut storm.picker, Eligibility::Open);
    storm.pass(Duration::from_secs(5));
    assert_eq!((own(&storm.picker), storm.joined.len()), (vec![100, 100, 100], 300));
}

#[test]
fn an_endpoint_on_trial_that_hangs_holds_one_client() {
    for (eligibility, wait_ms) in [(Eligibility::Trial, 500), (Eligibility::Expected, 1000)] {
        let mut storm = Storm::new(&[None, Some(5), Some(5)], settings());
        set_first_eligibility(&mut storm.picker, eligibility);
        storm.arrive(300);
        storm.pass(Duration::from_millis(wait_ms + 50));
        assert_eq!(storm.joined.len(), 299, "{eligibility:?}");
    }
}

/// Two endpoints with 500 clients each, and a third that has just joined.
fn with_a_newcomer(join_rate: u32) -> Storm {
    let mut storm = Storm::new(&[Some(1), Some(1)], PickerSettings { join_rate, ..settings() });
    storm.arrive(1000);
    storm.pass(Duration::from_millis(50));
    assert_eq!(storm.joined.len(), 1000, "no client waits when all endpoints are beyond the cap");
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

#[test]
fn a_client_that_gives_up_waiting_leaves_no_count() {
    let now = Instant::now();
    let settings = PickerSettings { pending_max: 1, pending_grows: false, ..settings() };
    let mut picker = picker_of(1, settings, now);
    let picks: Vec<Pick> = (0..4).map(|_| picker.pick(now, &from(1)).unwrap()).collect();
    let ticket = |at: usize| picks[at].ticket.unwrap();
    picker.leave(picks[2].key, ticket(2));
    let mut ready = Vec::new();
    picker.serve(now, &mut ready);
    assert!(ready.is_empty());
    picker.failed(picks[0].key, ConnectFailure::Refused);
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
        assert_eq!((storm.chose_again, storm.stranded), (0, 0), "{eligibility:?}");
        assert_eq!(own(&storm.picker)[3], 0, "{eligibility:?}");
    }
}

#[test]
fn an_endpoint_that_becomes_slow_falls_back_to_pending_max() {
    let mut storm = Storm::new(&[Some(10)], settings());
    let now = storm.now;
    for latency_ms in [2, 1000] {
        for _ in 0..200 {
            storm.arrive(if latency_ms > 2 { 3 } else { 1 });
            let Pending { picked, .. } = storm.pending.swap_remove(0);
            let latency = Duration::from_millis(latency_ms);
            storm.picker.record_latency(picked.key, latency);
            storm.picker.established(picked.key, now);
            storm.serve();
        }
    }
    assert_eq!(storm.pending.len(), 64);
}
