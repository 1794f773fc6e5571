//! The parts of a definition that `app stop` and `app rollback` change.

use crate::Server;
use containers::RunState;

/// The init of a stopped application only serves the operator, and exits after this time.
const STOPPED_IDLE_S: u32 = 10;

impl Server {
    /// The time without a client after which its init exits; 0 means never.
    pub(crate) fn init_idle_s(&self) -> u32 {
        match self.run_state.is_stopped {
            true => STOPPED_IDLE_S,
            false => self.idle_s,
        }
    }

    /// The run state of the next version, which restarts anyway.
    pub(crate) fn next_run_state(&self) -> RunState {
        RunState {
            generation: 0,
            ..self.run_state.clone()
        }
    }

    /// This version with the rights and limits of an `earlier` one. A volume cannot shrink, and a
    /// protected site does not become public.
    pub fn with_settings_of(&self, earlier: &Self) -> Self {
        Self {
            version: self.version,
            user: self.user,
            volume: self.volume,
            disk_mb: self.volume.map_or(earlier.disk_mb, |_| self.disk_mb),
            run_state: self.run_state.clone(),
            login: match self.login.is_required && !earlier.login.is_required {
                true => self.login.clone(),
                false => earlier.login.clone(),
            },
            ..earlier.clone()
        }
    }
}
