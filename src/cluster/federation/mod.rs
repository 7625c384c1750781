//! The link between the leaders of invited datacenters. [`lictor_catalog::federation`] has its rules.
//!
//! - `link`, `messages`, `clients`: the shared state, and how requests reach another datacenter
//! - `answer`: the receiving side
//! - `follow`, `deposed`: how a secondary datacenter sends its hosts, and copies the global data
//! - `duties`: what runs during a leadership
//! - `take_role`: the operator's commands

mod answer;
mod caller;
mod clients;
mod deposed;
mod duties;
mod follow;
mod link;
mod messages;
mod take_role;

pub use deposed::DEPOSED_FOLDER;
pub use link::{Link, LinkError, LinkState};
pub use take_role::{Confirmed, MoveError, MoveOrder, MoveReport};
