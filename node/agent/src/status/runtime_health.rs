//! What is wrong with the runtime, and what became of the containers.
//!
//! Containers outlive an engine that hangs or is upgraded: then there is nothing to do but to wait for it. One that took its containers with it cannot
//! say so, but the kernel can.
//!
//! Invariant: containers of which nothing is known are not said to have ended.

use crate::runtime::{Container, Runtime, RuntimeError};

/// What is wrong with the runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    /// In a sentence.
    pub why: String,
    /// Nothing runs any more of what did when the runtime last answered.
    pub ended: bool,
}

impl Trouble {
    /// `seen`: the containers that the runtime showed last; `None` if it never did.
    pub(crate) async fn of(error: &RuntimeError, runtime: &dyn Runtime, seen: Option<&[Container]>) -> Self {
        let ended = match seen {
            Some(seen) => {
                let ran = seen.iter().filter(|seen| seen.is_at_work());
                let ran: Vec<String> = ran.map(|seen| seen.id.clone()).collect();
                runtime.any_lives(&ran).await == Ok(false)
            }
            None => false,
        };
        Self { why: error.to_string(), ended }
    }
}
