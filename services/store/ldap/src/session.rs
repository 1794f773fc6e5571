//! Answers each kind of request.

use crate::directory::{Directory, Key, Outcome};
use crate::name::Name;
use crate::search;
use crate::wire::{self, result, success};
use bytes::BytesMut;
use ldap3_proto::control::LdapControl;
use ldap3_proto::proto::{
    LdapBindCred, LdapBindRequest, LdapBindResponse, LdapExtendedResponse, LdapOp, LdapResult,
    OID_PASSWORD_MODIFY, OID_WHOAMI,
};
use ldap3_proto::{LdapMsg, LdapResultCode as Code};
use members::Application;

const OID_START_TLS: &str = "1.3.6.1.4.1.1466.20037";
const PASSWORD_BYTES_MAX: usize = 1024;

/// The state of a connection.
pub(crate) struct Session<'a> {
    application: &'a str,
    /// Only WhoAmI uses it: a bind neither adds nor removes a right.
    bound: Name,
}

impl<'a> Session<'a> {
    pub(crate) fn new(application: &'a str) -> Self {
        Self {
            application,
            bound: Name::Root,
        }
    }

    /// Appends the response to `output`. Returns whether the connection stays open.
    pub(crate) async fn answer(
        &mut self,
        directory: &impl Directory,
        request: LdapMsg,
        output: &mut BytesMut,
    ) -> bool {
        let (msgid, mut ctrl) = (request.msgid, Vec::new());
        let rights = admit(directory, &request.ctrl);
        let op = match &request.op {
            LdapOp::BindRequest(bind) => {
                let bound = async { self.bind(directory, &rights.await?, bind).await }.await;
                self.bound = bound.clone().unwrap_or(Name::Root);
                let res = bound.err().unwrap_or_else(success);
                LdapOp::BindResponse(LdapBindResponse {
                    res,
                    saslcreds: None,
                })
            }
            LdapOp::SearchRequest(query) => {
                let searched: Outcome<()> = async {
                    let groups = rights.await?.ldap_groups;
                    let next = search::search(directory, &groups, query, &request, output).await?;
                    ctrl.extend(next);
                    Ok(())
                }
                .await;
                LdapOp::SearchResultDone(searched.err().unwrap_or_else(success))
            }
            LdapOp::CompareRequest(query) => {
                let compared =
                    async { search::compare(directory, &rights.await?.ldap_groups, query).await };
                LdapOp::CompareResult(compared.await.unwrap_or_else(|error| error))
            }
            LdapOp::ExtendedRequest(extended) => {
                let (res, value) = match rights.await.and_then(|_| self.extend(&extended.name)) {
                    Ok(value) => (success(), Some(value.into_bytes())),
                    Err(error) => (error, None),
                };
                LdapOp::ExtendedResponse(LdapExtendedResponse {
                    res,
                    name: None,
                    value,
                })
            }
            LdapOp::AddRequest(_) => LdapOp::AddResponse(read_only()),
            LdapOp::DelRequest(_) => LdapOp::DelResponse(read_only()),
            LdapOp::ModifyRequest(_) => LdapOp::ModifyResponse(read_only()),
            LdapOp::ModifyDNRequest(_) => LdapOp::ModifyDNResponse(read_only()),
            // All earlier requests are already answered.
            LdapOp::AbandonRequest(_) => return true,
            // An unbind, or a message that only servers send.
            _ => return false,
        };
        wire::encode(LdapMsg { msgid, op, ctrl }, output);
        true
    }

    async fn bind(
        &self,
        directory: &impl Directory,
        rights: &Application,
        request: &LdapBindRequest,
    ) -> Outcome<Name> {
        if request.version != 3 {
            return Err(result(Code::ProtocolError, "use LDAP version 3"));
        }
        let LdapBindCred::Simple(password) = &request.cred else {
            return Err(result(Code::AuthMethodNotSupported, "use a simple bind"));
        };
        let name = Name::parse(&request.dn);
        let is_valid = match &name {
            Some(Name::Root) => password.is_empty(),
            // Applications mistake an unauthenticated bind for a login (RFC 4513, 6.3.1).
            _ if password.is_empty() || password.len() > PASSWORD_BYTES_MAX => false,
            Some(Name::Application(name)) => {
                name == self.application && rights.has_secret(password)
            }
            Some(Name::User(name)) => {
                let key = Key::LoginName(name.clone());
                match directory.find_member(&key, &rights.ldap_groups).await? {
                    Some(member) => directory.is_device_password(&member, password).await?,
                    None => false,
                }
            }
            _ => false,
        };
        let why = "wrong name or password; a user needs a device password";
        name.filter(|_| is_valid)
            .ok_or_else(|| result(Code::InvalidCredentials, why))
    }

    /// The value of the response to an extended operation.
    fn extend(&self, oid: &str) -> Outcome<String> {
        let why = match oid {
            OID_WHOAMI if self.bound == Name::Root => return Ok(String::new()),
            OID_WHOAMI => return Ok(format!("dn:{}", self.bound)),
            OID_PASSWORD_MODIFY => return Err(read_only()),
            OID_START_TLS => "turn StartTLS off: this connection does not leave the node",
            _ => "unsupported extended operation",
        };
        Err(result(Code::ProtocolError, why))
    }
}

/// The current rights of the caller, if it may make a request with these controls.
async fn admit(directory: &impl Directory, controls: &[LdapControl]) -> Outcome<Application> {
    if controls.iter().any(is_critical_and_unsupported) {
        return Err(result(
            Code::UnavailableCriticalExtension,
            "unsupported critical control",
        ));
    }
    let application = directory.application().await?;
    let granted = application.filter(|one| !one.ldap_groups.is_empty());
    granted.ok_or_else(|| {
        result(
            Code::InsufficentAccessRights,
            "the application has no --ldap",
        )
    })
}

fn is_critical_and_unsupported(control: &LdapControl) -> bool {
    match control {
        // There are no referrals, so ManageDsaIT always holds. The decoder drops the criticality of
        // a sort; the client learns from the missing response control that there was none.
        LdapControl::SimplePagedResults { .. }
        | LdapControl::ManageDsaIT { .. }
        | LdapControl::ServerSort { .. } => false,
        LdapControl::SyncRequest { criticality, .. }
        | LdapControl::PasswordPolicyRequest { criticality }
        | LdapControl::SearchOptions { criticality, .. }
        | LdapControl::ShowDeleted { criticality }
        | LdapControl::SdFlags { criticality, .. }
        | LdapControl::ExtendedDn { criticality, .. }
        | LdapControl::Unknown { criticality, .. } => *criticality,
        _ => true,
    }
}

fn read_only() -> LdapResult {
    result(Code::UnwillingToPerform, "the directory is read-only")
}
