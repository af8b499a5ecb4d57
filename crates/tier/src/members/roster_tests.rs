//! The instance `me` has the address 1, and follows the seed with the address 2.

use super::*;
use crate::fixtures::{facts, start, tier};
use crate::members::incompatible::Incompatibility;
use MemberState::{Alive, Gone, Leaving, Lost};

fn address(last: u8) -> SocketAddr {
    ([10, 0, 0, last], 7946).into()
}

struct Scene {
    roster: SeedRoster,
    view: ClusterView,
    edition: u64,
    origin: Instant,
    now: Instant,
}

impl Scene {
    fn new() -> Self {
        let now = start();
        Self {
            roster: SeedRoster::default(),
            view: tier(Vec::new(), now),
            edition: 0,
            origin: now,
            now,
        }
    }

    fn with_written_seeds() -> Self {
        let mut scene = Self::new();
        let origins = [1, 2].map(|last| (address(last), SeedOrigin::Written)).into();
        scene.roster.set_seeds(&SeedAddresses { origins, ..SeedAddresses::default() }, scene.now);
        scene
    }

    fn look_up(&mut self, lasts: &[u8]) -> Attendance {
        let origins = lasts.iter().map(|last| (address(*last), SeedOrigin::Dns(self.now)));
        let addresses = SeedAddresses {
            origins: origins.collect(),
            looked_up_at: Some(self.now),
            edition: self.edition,
        };
        self.roster.set_seeds(&addresses, self.now);
        self.review()
    }

    /// Replaces the members, each with the last byte of its address.
    fn see(&mut self, members: &[(&str, MemberState, u8)]) -> Attendance {
        let records = members.iter().map(|(name, state, _)| (*name, *state, facts(1, 0, &[])));
        self.view.members = tier(records.collect(), self.now).members;
        for (member, (.., last)) in self.view.members.iter_mut().zip(members) {
            member.addr = address(*last);
        }
        self.review()
    }

    fn at(&mut self, seconds: u64) -> Attendance {
        self.now = self.origin + Duration::from_secs(seconds);
        self.review()
    }

    fn review(&mut self) -> Attendance {
        self.roster.review(&self.view, |seed| seed == address(1), self.now)
    }
}

fn missing(attendance: &Attendance) -> Vec<SocketAddr> {
    attendance.missing().map(|(member, _)| member.address).collect()
}

#[test]
fn a_written_address_is_missing_after_thirty_seconds_until_a_member_is_there() {
    let mut scene = Scene::with_written_seeds();
    assert_eq!(missing(&scene.at(29)), []);
    assert_eq!(missing(&scene.at(30)), [address(2)]);
    assert_eq!(missing(&scene.at(1_000_000)), [address(2)]);
    assert_eq!(missing(&scene.see(&[("b.old-0a1b", Alive, 2)])), [address(2)]);
    assert_eq!(missing(&scene.see(&[("b", Alive, 2)])), []);
}

#[test]
fn a_lost_member_is_missing_as_soon_as_it_is_forgotten() {
    let mut scene = Scene::with_written_seeds();
    scene.see(&[("b", Alive, 2)]);
    scene.see(&[("b", Lost, 2)]);
    let lost = scene.at(599);
    assert!(missing(&lost).is_empty() && lost.removed.is_empty(), "{lost:?}");
    let forgotten = scene.see(&[]);
    let (member, since) = forgotten.missing().next().unwrap();
    assert_eq!((member.name.as_deref(), since), (Some("b"), scene.origin));
}

#[test]
fn a_member_that_ended_in_order_has_ten_minutes() {
    let mut scene = Scene::with_written_seeds();
    assert!(!scene.see(&[("b", Alive, 2)]).have_all_others_stopped());
    scene.see(&[("b", Gone, 2)]);
    scene.at(60);
    scene.see(&[]);
    assert!(scene.at(599).have_all_others_stopped());
    assert_eq!(missing(&scene.at(600)), [address(2)]);
}

#[test]
fn an_address_from_dns_needs_three_minutes_and_a_look_up_after_them() {
    let mut scene = Scene::new();
    scene.look_up(&[1, 2]);
    scene.at(179);
    let early = scene.look_up(&[1, 2]);
    assert!(missing(&early).is_empty() && !early.needs_lookup, "{early:?}");
    let stale = scene.at(5000);
    assert!(missing(&stale).is_empty() && stale.needs_lookup, "{stale:?}");
    assert_eq!(missing(&scene.look_up(&[1, 2])), [address(2)]);
    assert_eq!(missing(&scene.look_up(&[1])), []);
}

#[test]
fn an_address_is_present_while_a_member_with_another_address_answers_there() {
    let mut scene = Scene::with_written_seeds();
    scene.see(&[("b", Alive, 99)]);
    for second in 1..=100 {
        assert_eq!(missing(&scene.at(second)), []);
        for queried in scene.roster.take_queries(4, scene.now) {
            assert_eq!(queried, address(2));
            scene.roster.record_answer(queried, "b", scene.now);
        }
    }
    assert_eq!(missing(&scene.at(130)), [address(2)]);
}

#[test]
fn an_instance_with_another_key_is_not_missing() {
    let mut scene = Scene::with_written_seeds();
    scene.view.incompatible = Arc::new(vec![(address(2), Incompatibility::Key)]);
    assert_eq!(missing(&scene.at(100)), []);
}

#[test]
fn a_lost_member_is_removed_once_a_look_up_after_the_loss_does_not_list_it() {
    let mut scene = Scene::new();
    assert!(scene.see(&[("b", Alive, 2), ("outsider", Alive, 3)]).needs_lookup);
    scene.look_up(&[1, 2]);
    scene.look_up(&[1]);
    assert!(!scene.at(60).needs_lookup);
    let lost = scene.see(&[("b", Lost, 2), ("outsider", Lost, 3)]);
    assert!(lost.removed.is_empty() && lost.needs_lookup, "{lost:?}");
    let fresh = scene.look_up(&[1]);
    assert!(fresh.is_removed("b") && !fresh.is_removed("outsider") && !fresh.needs_lookup);
}

#[test]
fn a_member_is_removed_if_it_is_taken_out_of_the_seeds_after_its_loss_but_not_before() {
    for (state, is_removed) in [(Lost, true), (Alive, false)] {
        let mut scene = Scene::with_written_seeds();
        scene.see(&[("b", Alive, 2)]);
        scene.see(&[("b", state, 2)]);
        let origins = [(address(1), SeedOrigin::Written)].into();
        scene
            .roster
            .set_seeds(&SeedAddresses { origins, edition: 1, looked_up_at: None }, scene.now);
        scene.review();
        assert_eq!(scene.see(&[("b", Lost, 2)]).is_removed("b"), is_removed);
        assert_eq!(scene.see(&[]).vacancies.is_empty(), is_removed);
    }
}

#[test]
fn a_lost_member_that_dns_still_lists_is_removed_only_if_another_has_its_address() {
    let mut scene = Scene::new();
    scene.see(&[("b", Alive, 2)]);
    scene.look_up(&[1, 2]);
    scene.see(&[("b", Lost, 2)]);
    assert!(!scene.look_up(&[1, 2]).is_removed("b"));
    assert!(scene.see(&[("b", Lost, 2), ("c", Alive, 2)]).is_removed("b"));
}

fn vacant(attendance: &Attendance) -> Vec<&str> {
    attendance.vacancies.iter().map(|vacancy| &*vacancy.name).collect()
}

/// `b` and `c` have crashed and left DNS, and `d` still runs.
fn after_two_crashes() -> Scene {
    let mut scene = Scene::new();
    scene.see(&[("b", Alive, 2), ("c", Alive, 3), ("d", Alive, 4)]);
    scene.look_up(&[1, 2, 3, 4]);
    scene.at(10);
    scene.see(&[("b", Lost, 2), ("c", Lost, 3), ("d", Alive, 4)]);
    assert_eq!(vacant(&scene.look_up(&[1, 4])), ["b", "c"]);
    scene
}

#[test]
fn a_crash_outlasts_the_table_of_members_and_the_restart_of_a_peer() {
    let mut scene = after_two_crashes();
    scene.see(&[("d", Gone, 4)]);
    scene.see(&[]);
    scene.at(100_000);
    let later = scene.see(&[("d", Alive, 4), ("d.old-0a1b", Alive, 4)]);
    assert_eq!(vacant(&later), ["b", "c"]);
    assert_eq!(later.forgotten(&scene.view).count(), 2);
}

#[test]
fn an_instance_that_is_back_or_new_fills_one_vacancy() {
    for (name, last, left) in [("b", 2, "c"), ("c", 2, "b"), ("new", 9, "c"), ("new", 3, "b")] {
        let mut scene = after_two_crashes();
        scene.see(&[(name, Alive, last)]);
        assert_eq!(vacant(&scene.at(20)), [left], "{name} at {last}");
    }
}

#[test]
fn a_replacement_may_join_before_the_loss_is_noticed() {
    let mut scene = Scene::new();
    scene.see(&[("b", Alive, 2)]);
    scene.at(1);
    scene.see(&[("b", Alive, 2), ("new", Alive, 3)]);
    scene.view.members[0].state = Lost;
    scene.view.members[0].last_message_at = Some(scene.origin);
    scene.at(2);
    assert_eq!(scene.see(&[]).vacancies, []);
}

/// `new` joins `b` and `c` after 1000 seconds.
fn with_a_newcomer() -> Scene {
    let mut scene = Scene::new();
    scene.see(&[("b", Alive, 2), ("c", Alive, 3)]);
    scene.at(1000);
    scene.see(&[("b", Alive, 2), ("c", Alive, 3), ("new", Alive, 4)]);
    scene
}

#[test]
fn the_crash_of_a_newcomer_leaves_a_vacancy() {
    let mut scene = with_a_newcomer();
    scene.see(&[("b", Alive, 2), ("c", Alive, 3), ("new", Lost, 4)]);
    assert_eq!(vacant(&scene.see(&[("b", Alive, 2), ("c", Alive, 3)])), ["new"]);
}

#[test]
fn a_crash_just_after_a_scale_out_leaves_a_vacancy() {
    let mut scene = with_a_newcomer();
    scene.see(&[("b", Alive, 2), ("c", Lost, 3), ("new", Alive, 4)]);
    assert_eq!(vacant(&scene.see(&[("b", Alive, 2), ("new", Alive, 4)])), ["c"]);
}

#[test]
fn the_successor_of_a_stopped_instance_hides_no_crash() {
    let mut scene = Scene::new();
    scene.see(&[("b", Alive, 2), ("c", Alive, 3)]);
    scene.at(1000);
    scene.see(&[("b", Gone, 2), ("c", Alive, 3)]);
    scene.see(&[("c", Alive, 3), ("new", Alive, 4)]);
    scene.at(1010);
    scene.see(&[("c", Lost, 3), ("new", Alive, 4)]);
    assert_eq!(vacant(&scene.see(&[("new", Alive, 4)])), ["c"]);
}

#[test]
fn a_reload_dismisses_unlisted_instances_until_they_crash_again() {
    for is_forgotten in [false, true] {
        let mut scene = after_two_crashes();
        if is_forgotten {
            scene.see(&[("d", Alive, 4)]);
        }
        scene.edition += 1;
        let reloaded = scene.look_up(&[1, 4]);
        assert_eq!(reloaded.vacancies, []);
        assert_eq!(reloaded.dismissed.len(), if is_forgotten { 0 } else { 2 });
        scene.see(&[("b", Alive, 2)]);
        scene.look_up(&[1, 2]);
        scene.see(&[("b", Lost, 2)]);
        let again = scene.look_up(&[1]);
        assert_eq!(vacant(&again), ["b"]);
        assert!(again.dismissed.is_empty());
    }
}

#[test]
fn an_edit_of_the_seeds_removes_the_crashed_instances_that_it_leaves_out() {
    let mut scene = after_two_crashes();
    let origins = [1, 3, 4].map(|last| (address(last), SeedOrigin::Written)).into();
    scene.roster.set_seeds(&SeedAddresses { origins, looked_up_at: None, edition: 1 }, scene.now);
    let edited = scene.at(40);
    assert!(edited.vacancies.is_empty() && edited.is_removed("b") && !edited.is_removed("c"));
    assert_eq!(missing(&edited), [address(3)]);
}

#[test]
fn an_instance_that_is_no_seed_leaves_a_vacancy_unless_it_was_stopping() {
    for (before, end, count) in [(Alive, Lost, 1), (Leaving, Lost, 0), (Alive, Gone, 0)] {
        let mut scene = Scene::with_written_seeds();
        scene.see(&[("c", before, 3)]);
        assert_eq!(scene.see(&[("c", end, 3)]).vacancies, []);
        assert_eq!(scene.see(&[]).vacancies.len(), count, "{before:?} {end:?}");
    }
}

#[test]
fn an_instance_that_is_back_in_the_seeds_leaves_a_vacancy_again() {
    let mut scene = Scene::with_written_seeds();
    scene.see(&[("b", Alive, 2)]);
    scene.look_up(&[1]);
    scene.look_up(&[1, 2]);
    scene.at(10);
    scene.see(&[("b", Lost, 2)]);
    assert_eq!(vacant(&scene.look_up(&[1])), ["b"]);
}
