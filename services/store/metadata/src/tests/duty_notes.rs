//! The stored notes of duties.

use super::*;

#[test]
fn note_is_deleted_after_a_day_without_a_holder() {
    World::run(47, 1, |world| async move {
        world.create_cluster(1).await;
        let node = world.node("n1");
        let service = node.parts.service.clone();
        let test = async move {
            let duties = &service.duties;
            let take = |note: &str| duties.take("alerts phone".into(), 1, note.into(), true);
            take("sent").await.unwrap();
            for (hours, note) in [(23, "sent"), (25, "")] {
                let now = Instant::now() + Duration::from_secs(hours * 3_600);
                duties.delete_expired_notes(now).await.unwrap();
                // A copy in memory or in the vault would be inherited.
                let note = note.into();
                assert_eq!(take("").await.unwrap(), Reply::Duty { held: true, note });
            }
        };
        node.set.spawn_local(test).await.unwrap();
    });
}
