//! Searches in a directory in memory.

use crate::fuzz::{Sample, search};

#[test]
fn lookups_of_named_users_do_not_list_all_users() {
    for (filter, count, lists_all) in [
        ("(uid=ANA)", 1, false),
        ("(uid=nobody)", 0, false),
        (
            "(&(objectClass=person)(|(uid=bo)(mail=bo@a.org)))",
            1,
            false,
        ),
        ("(|(mail=ana@a.org)(mailAlias=ana@a.org))", 1, false),
        ("(member=\"uid=bo,ou=users,dc=trousseau\")", 1, false),
        ("(objectClass=groupOfNames)", 1, false),
        ("(member=*)", 1, true),
        ("(|(uid=ana)(cn=bo*))", 2, true),
        ("(&(uid=*)(!(uid=ana)))", 2, true),
        ("(uid=an*na)", 0, true),
    ] {
        let sample = Sample::new(&["ana", "bo", "cy"]);
        assert_eq!(sample.ask(&search(filter)), count, "{filter}");
        assert_eq!(sample.was_listed.get(), lists_all, "{filter}");
    }
}
