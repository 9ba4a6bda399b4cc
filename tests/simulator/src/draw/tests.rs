//! Tests of the drawings of known runs.

use super::timeline::{MarkKind, Timeline};
use crate::options::Span;
use crate::recording::RecordedEvent;
use crate::scenario::voters;
use crate::trace::TraceMode;
use crate::world::World;

/// A world with two voters, recorded from the beginning. Also returns the one that serves.
fn served() -> (World, usize) {
    let slow = voters(2)
        .quorum(1)
        .with(|options| options.fence.delay = Span(900_000, 900_000));
    let mut world = slow.world(0, TraceMode::Off);
    world.record();
    let server = world.expect_leader();
    world.expect_connected_all();
    (world, server)
}

#[test]
fn fence_is_drawn_on_its_target_process() {
    let (mut world, first) = served();
    let victim = world.newest_process_of(first);
    let died = world.now;
    world.crash(first);
    world.expect("another one that silences it", |world| {
        world.count_all_events(|event| matches!(event, ostrakon_core::Event::Sealed(_))) > 1
    });
    // The host of the first server is back before the fence acts.
    world.restart(first);
    world.expect_leader_other_than(first);
    let recorded_events = &world.recording.as_ref().expect("it was recorded").recorded_events;
    let fenced = recorded_events
        .iter()
        .find(|(_, event)| matches!(event, RecordedEvent::Fenced { victim: whom, .. } if *whom == victim));
    let fenced_at = fenced.expect("the first one is fenced").0;
    assert!(fenced_at > died && world.newest_process_of(first) != victim);
    let timeline = Timeline::of(&world);
    let mark = timeline
        .marks
        .iter()
        .find(|mark| matches!(mark.sign, MarkKind::Fenced { .. }));
    let mark = mark.expect("it is drawn");
    assert_eq!((mark.host, mark.at), (first, died), "{}", mark.description);
    assert!(matches!(mark.sign, MarkKind::Fenced { acted, .. } if acted == fenced_at));
}

#[test]
fn fence_of_live_process_is_drawn_when_it_takes_effect() {
    let (mut world, first) = served();
    let victim = world.newest_process_of(first);
    world.pause(first);
    world.expect_leader_other_than(first);
    let timeline = Timeline::of(&world);
    let mark = timeline
        .marks
        .iter()
        .find(|mark| matches!(mark.sign, MarkKind::Fenced { .. }));
    let mark = mark.expect("it is drawn");
    assert!(matches!(mark.sign, MarkKind::Fenced { acted, .. } if acted == mark.at));
    assert_eq!(mark.host, world.procs[victim].host);
}

#[test]
fn violation_is_marked_on_affected_process() {
    let (mut world, _) = served();
    let fine = world.draw("a run", None);
    assert!(!fine.contains("#c00\" class=\"b\""), "nothing went wrong");
    world.violate("v1.1 and <another> act at once");
    let failed = world.draw("a run", Some("safety violation: v1.1 and <another> act at once"));
    let flag = "safety violation: v1.1 and &lt;another&gt; act at once</text>";
    assert!(failed.contains(flag), "the flag says what");
    assert!(
        failed.contains("<title>v1.1: safety violation"),
        "whom it names is marked"
    );
    assert!(!failed.contains("<title>v0.1: safety violation"));
}

#[test]
fn labels_stay_within_picture() {
    let (mut world, _) = served();
    world.run_for(2_000_000);
    let picture = world.draw("a run", None);
    let last = picture.lines().rfind(|line| line.contains(r#"y="38" class="t""#));
    let last = last.expect("times are written down");
    let x = last.split('"').nth(1).and_then(|x| x.parse::<f64>().ok());
    let x = x.expect("a place");
    assert!(
        x + 32.0 < super::WIDTH || last.contains(r#"text-anchor="end""#),
        "{last}"
    );
    let own = "for itself</text>";
    assert!(picture.contains(own), "the legend names the vote for oneself");
}
