//! `/v1/agent/definitions`, which Consul does not have: the instances of this agent, and where each is defined.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::{DefinedInstance, Definitions, Origin};
use lictor_local::Source;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/definitions", ReadOwn(Resource::Agent), |call| Box::pin(definitions(call)))
        .rejects(Enterprise::None)];

async fn definitions(call: Call) -> Outcome {
    let mut instances = Vec::new();
    for (service, source, health) in call.api.registrations.instance_states() {
        if !call.may_list(Resource::Service, &*service.name) {
            continue;
        }
        instances.push(DefinedInstance {
            id: service.id.to_string(),
            service: service.name.to_string(),
            port: service.port,
            tags: service.tags.iter().map(ToString::to_string).collect(),
            health,
            refusal: call.api.registrations.refusal_of(&service.id),
            source: match source {
                Source::File | Source::FileService => Origin::File,
                Source::Container => Origin::Container,
                Source::Api | Source::Shutdown => Origin::Api,
            },
            files: call.api.agent.files_of_service(&service.id),
        });
    }
    let directories = call.api.agent.config_directories();
    Reply::serialized(&Definitions { directories, instances })
}
