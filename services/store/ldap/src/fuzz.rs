//! The fuzz target: arbitrary bytes as requests to a directory in memory.
#![allow(clippy::unwrap_used, reason = "a panic is how a fuzz target fails")]

use crate::directory::{Directory, Key, Outcome};
use crate::filter::Filter;
use crate::name::Name;
use crate::session::Session;
use crate::{entry, wire};
use bytes::BytesMut;
use ldap3_proto::control::LdapControl;
use ldap3_proto::proto::{
    LdapBindCred, LdapBindRequest, LdapCompareRequest, LdapDerefAliases, LdapOp, LdapSearchRequest,
    LdapWhoamiRequest,
};
use ldap3_proto::{LdapMsg, LdapResultCode, LdapSearchScope, parse_ldap_filter_str};
use members::Application;
use protocol::identity::Member;
use protocol::metadata::Group;
use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Waker};

const ANA: &str = "uid=ana,ou=users,dc=trousseau";
const PASSWORD: &str = "right";

/// Answers all requests in `bytes`. Returns whether there was one.
pub fn answer(bytes: &[u8]) -> bool {
    let (mut input, mut is_valid) = (BytesMut::from(bytes), false);
    while let Ok(Some(request)) = wire::decode(&mut input) {
        Sample::new(&["ana", "bo", "cy"]).ask(&request);
        is_valid = true;
    }
    is_valid
}

/// Valid requests.
pub fn seeds() -> Vec<Vec<u8>> {
    let (dn, cred) = (ANA.into(), LdapBindCred::Simple(PASSWORD.into()));
    let bind = LdapBindRequest {
        version: 3,
        dn,
        cred,
    };
    let compare = LdapCompareRequest {
        dn: ANA.into(),
        atype: "uid".into(),
        val: "ana".into(),
    };
    let (mut paged, cookie) = (search("(cn=*)"), format!("1 {ANA}").into_bytes());
    paged.ctrl = vec![LdapControl::SimplePagedResults { size: 1, cookie }];
    let requests = [
        LdapMsg::new(1, LdapOp::BindRequest(bind)),
        LdapMsg::new(1, LdapOp::CompareRequest(compare)),
        LdapMsg::new(1, LdapOp::ExtendedRequest(LdapWhoamiRequest {}.into())),
        search("(&(objectClass=person)(|(uid=ana)(mail=bo@a.org))(!(cn=a*b*c)))"),
        search(&format!("(member=\"{ANA}\")")),
        paged,
    ];
    Vec::from(requests.map(|request| {
        let mut bytes = BytesMut::new();
        wire::encode(request, &mut bytes);
        bytes.to_vec()
    }))
}

pub(crate) fn search(filter: &str) -> LdapMsg {
    let query = LdapSearchRequest {
        base: Name::Base.to_string(),
        scope: LdapSearchScope::Subtree,
        aliases: LdapDerefAliases::Never,
        sizelimit: 0,
        timelimit: 0,
        typesonly: false,
        filter: parse_ldap_filter_str(filter).unwrap(),
        attrs: vec!["cn".into()],
    };
    LdapMsg::new(1, LdapOp::SearchRequest(query))
}

/// The group `staff` and its members.
pub(crate) struct Sample {
    members: Vec<Member>,
    groups: Vec<Group>,
    pub(crate) was_listed: Cell<bool>,
}

impl Sample {
    pub(crate) fn new(names: &[&str]) -> Self {
        let member = |name: &&str| Member {
            id: blake3::hash(name.as_bytes()).to_string(),
            login_name: (*name).into(),
            display_name: format!("{name} Étienne"),
            email: Some(format!("{name}@a.org")),
            groups: vec!["staff".into()],
        };
        Self {
            members: names.iter().map(member).collect(),
            groups: vec![Group {
                name: "staff".into(),
                members: 0,
                created_ms: 1,
            }],
            was_listed: Cell::new(false),
        }
    }

    /// Returns the number of entries in the response. Panics if a bind needs no password, or if a
    /// search differs from a scan of all entries.
    pub(crate) fn ask(&self, request: &LdapMsg) -> usize {
        let (mut output, mut found) = (self.respond(request.clone()), Vec::new());
        while !output.is_empty() {
            match (wire::decode(&mut output).unwrap().unwrap().op, &request.op) {
                (LdapOp::SearchResultEntry(entry), _) => found.push(entry),
                (LdapOp::SearchResultDone(done), LdapOp::SearchRequest(query))
                    if done.code == LdapResultCode::Success && request.ctrl.is_empty() =>
                {
                    let base = Name::parse(&query.base).unwrap();
                    let filter = Filter::new(&query.filter);
                    let scan = entry::entries(&self.members, &self.groups)
                        .filter(|one| one.name.is_in(&base, &query.scope) && filter.matches(one))
                        .map(|one| one.select(&query.attrs, query.typesonly));
                    assert_eq!(found, Vec::from_iter(scan));
                }
                (LdapOp::BindResponse(bound), LdapOp::BindRequest(bind))
                    if bound.res.code == LdapResultCode::Success && !bind.dn.is_empty() =>
                {
                    assert_eq!(bind.cred, LdapBindCred::Simple(PASSWORD.into()));
                }
                _ => {}
            }
        }
        found.len()
    }

    fn respond(&self, request: LdapMsg) -> BytesMut {
        let (mut session, mut output) = (Session::new("mail"), BytesMut::new());
        {
            let mut answering = pin!(session.answer(self, request, &mut output));
            let mut context = Context::from_waker(Waker::noop());
            while answering.as_mut().poll(&mut context).is_pending() {}
        }
        output
    }
}

impl Directory for Sample {
    async fn application(&self) -> Outcome<Option<Application>> {
        Ok(Some(Application {
            ldap_groups: vec!["staff".into()],
            secret_hash: Application::hash_secret(PASSWORD),
            ..Application::default()
        }))
    }

    async fn find_member(&self, key: &Key, _: &[String]) -> Outcome<Option<Member>> {
        Ok(self.members.iter().find(|one| key.matches(one)).cloned())
    }

    async fn list_members(&self, _: &[String]) -> Outcome<Vec<Member>> {
        self.was_listed.set(true);
        Ok(self.members.clone())
    }

    async fn list_groups(&self, _: &[String]) -> Outcome<Vec<Group>> {
        Ok(self.groups.clone())
    }

    async fn is_device_password(&self, _: &Member, password: &str) -> Outcome<bool> {
        Ok(password == PASSWORD)
    }
}
