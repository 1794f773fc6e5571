//! The conversation with an installed server's init: each reply carries a socket connected to the
//! program, unless connecting failed. The caller and the program then talk directly.

use crate::wire::Conversation;

/// Marker of this conversation.
pub enum Port {}

impl Conversation for Port {
    /// For `web`: one of the server's sites, as `NAME[/PATH]`. `None` means the main port.
    type Call = Option<String>;
    type Answer = ();
    const NAME: &'static str = "port";
    const NUMBER: u8 = 37;
    const VERSION: u8 = 1;
}

/// The built-in service that serves [`Port`] to the servers with `--ldap`.
pub const LDAP_SERVICE: &str = "_ldap";

/// The setting that names the node to which a replicated server's init proxies its clients. It is
/// empty while no node runs the server, and is updated while the process runs.
pub const RUNS_ON: &str = "runs_on";
