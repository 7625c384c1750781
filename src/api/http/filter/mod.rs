//! The fields that the parameter `filter` can select from the members of a gossip pool.

#[cfg(any(test, debug_assertions))]
pub mod fuzz;

use std::net::SocketAddr;

use super::{agent::Member, response::encode};
use lictor_catalog::{
    Text,
    filter::{Field, Found, Kind, Shape},
};

/// A member of the gossip pool, as listed by `/agent/members`.
pub struct AgentMember;

impl Shape for AgentMember {
    type Record = Member;

    fn field(path: &[&str]) -> Option<Field<Member>> {
        match path {
            ["Name"] => Field::text(|member: &Member| &member.name),
            ["Addr"] => Field::new(Kind::Text, |member: &Member, holds| {
                holds(Found::Text(&member.gossip.map(|gossip| gossip.ip().to_string()).unwrap_or_default()))
            }),
            ["Port"] => {
                Field::number(|member: &Member| member.gossip.as_ref().map_or(0, SocketAddr::port).into())
            }
            ["Status"] => Field::number(|member: &Member| (member.status as u8).into()),
            ["Tags"] => Field::new(Kind::Keys, |member: &Member, holds| {
                let has = |key: &str| member.tags.iter().any(|(tag, _)| **tag == *key);
                holds(Found::Keys { is_empty: member.tags.is_empty(), has: &has })
            }),
            ["Tags", key] => {
                let key = Text::from(*key);
                Field::new(Kind::Text, move |member: &Member, holds| {
                    match member.tags.iter().find(|(tag, _)| *tag == key) {
                        Some((_, value)) => holds(Found::Text(value)),
                        None => holds(Found::Missing),
                    }
                })
            }
            [name] => {
                let (_, version) = encode::PROTOCOLS.iter().find(|(known, _)| known == name)?;
                Field::new(Kind::Number, |_, holds| holds(Found::Number((*version).into())))
            }
            _ => None,
        }
    }
}
