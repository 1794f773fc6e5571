//! The file with the last uses of access keys.

use super::*;
use protocol::metadata::KEY_USES_PAGE_MAX;
use tokio::time::sleep;

#[test]
fn large_file_is_rewritten_rarely_and_gets_every_use() {
    World::run(1, 1, async |world| {
        world.create_cluster(1).await;
        let note = async |access_keys: &[String]| {
            let access_keys = access_keys.to_vec();
            world.get("n1", request::NoteKeyUses { access_keys }).await;
        };
        let file = world.disks.borrow()["n1"].path().join("key-uses");
        let is_saved =
            |key: &str| std::fs::read_to_string(&file).is_ok_and(|all| all.contains(key));
        let keys = Vec::from_iter((0..5_000).map(|number| format!("KEY{number}")));
        for page in keys.chunks(KEY_USES_PAGE_MAX) {
            note(page).await;
        }
        world
            .wait_until("all are saved", || is_saved("KEY4999"))
            .await;
        note(&["LATER".into()]).await;
        sleep(Duration::from_secs(40)).await;
        assert!(!is_saved("LATER"));
        sleep(Duration::from_secs(30)).await;
        assert!(is_saved("LATER"));
    });
}
