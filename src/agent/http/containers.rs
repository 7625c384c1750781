//! Describes the containers of this host for `lictor explain` and `lictor status`.

use crate::shared::Shared;
use lictor_client::routes::{ContainerLabel, ExplainedContainer};
use lictor_cluster::problems::Code;
use lictor_rpc::Problem;
use lictor_sources::containers::{LabelReport, Report};

impl Shared {
    /// Returns the containers without their instances.
    pub(crate) fn describe_containers(&self) -> Vec<ExplainedContainer> {
        let label = |LabelReport { key, is_variable, result }| ContainerLabel { key, is_variable, result };
        let container = |report: &Report| ExplainedContainer {
            id: report.id.clone(),
            name: report.name.clone(),
            node: self.cluster.identity().node_name.to_string(),
            state: report.state.clone(),
            services: report.services.clone(),
            reason: report.reason.clone().unwrap_or_default(),
            instances: Vec::new(),
            labels: report.labels.iter().cloned().map(label).collect(),
            notes: report.faults.iter().chain(&report.notes).map(|note| note.text.clone()).collect(),
            name_has_problem: false,
        };
        self.containers.all().iter().map(container).collect()
    }

    pub(crate) fn notes_of_containers(&self) -> Vec<Problem> {
        let general = Problem::new(Code::ContainerNote, &self.cluster.identity().node_name);
        let note = |(service, full_text): (String, String)| Problem {
            service: service.into(),
            full_text,
            ..general.clone()
        };
        self.containers.notes().into_iter().map(note).collect()
    }
}
