//! The calls of a page with a session. They are no stable interface: the page ships with its server.

use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Write};
use blixard_node::spec::VmName;
use blixard_proto::convert::Change;
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

use super::answers::{self, Answer};
use super::feed::Cursor;
use super::login::Session;
use super::server::Browser;
use super::{overview, views};
use crate::api::vm_name;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Call {
    /// The changes of the overview.
    Overview {
        after: Option<Cursor>,
    },
    Details {
        vm: String,
    },
    Logs {
        vm: String,
    },
    Console {
        vm: String,
    },
    /// Input for a console that this session has opened.
    Keys {
        console: u64,
        text: String,
    },
    Change {
        vm: String,
        action: Action,
    },
    Cordon {
        node: u64,
        cordoned: bool,
        reason: String,
    },
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Start,
    Stop,
    Restart,
    Pause,
    Resume,
    Delete,
}

impl Action {
    fn on(self, name: VmName) -> Write {
        let generation = None;
        match self {
            Self::Start => Write::StartVm { name, generation },
            Self::Stop => Write::StopVm { name, generation },
            Self::Restart => Write::MoveVm { name, generation, to: None, restart: true, live: false },
            Self::Pause => Write::PauseVm { name, generation, paused: true },
            Self::Resume => Write::PauseVm { name, generation, paused: false },
            Self::Delete => Write::DeleteVm { name, generation, keep_volumes: false },
        }
    }
}

impl Browser {
    pub(super) async fn call(&self, session: &Session, call: Call) -> Result<Answer, Status> {
        match call {
            Call::Overview { after } => {
                let feed = overview::current(self).await?.changes(after.as_ref())?;
                let user = json!({ "name": session.name, "role": session.role.to_string() });
                self.counted(format!(r#"{{"user":{user},"feed":{feed}}}"#)).map(answers::json)
            }
            Call::Details { vm } => {
                let vm = session.api.vm(&vm_name(&vm)?, Consistency::Stale).await?;
                let events = overview::transitions(&session.api, &vm.name).await?;
                self.counted(views::details(&vm, &events).to_string()).map(answers::json)
            }
            Call::Logs { vm } => self.logs(session, vm).await,
            Call::Console { vm } => self.console(session, vm).await,
            Call::Keys { console, text } => self.keys(session, console, text).await,
            Call::Change { vm, action } => write(session, action.on(vm_name(&vm)?)).await,
            Call::Cordon { node, cordoned, reason } => {
                write(session, Write::CordonHost { node: NodeId(node), cordoned, reason }).await
            }
        }
    }
}

/// The node checks the role, and records the session's holder as the author.
async fn write(session: &Session, write: Write) -> Result<Answer, Status> {
    session.api.write(Ok(Change { id: None, write })).await?;
    Ok(answers::small(&json!({})))
}
