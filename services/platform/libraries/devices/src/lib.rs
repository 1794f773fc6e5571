//! The screen, the serial line, the keyboard, the power button and the watchdog of an appliance.
#![deny(unsafe_code)]

mod console;
mod key_prompt;
mod power;
mod screen;
mod sys;
mod watchdog;

pub use console::Console;
pub use key_prompt::KeyPrompt;
pub use power::Buttons;
pub use screen::{Screen, show_log};
pub use watchdog::Watchdog;
