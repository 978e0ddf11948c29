//! The `AccessService` of the gRPC interface.

use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::request::{Consistency, Read, Response};
use blixard_proto::convert::{Change, key};
use blixard_proto::error::{bad_message, status};
use blixard_proto::v1::access_service_server::AccessService;
use blixard_proto::v1::{
    ChangesRequest, ChangesResponse, DashboardRequest, DashboardResponse, GrantRequest, LogInRequest,
    LogInResponse, PeopleRequest, PeopleResponse, RevokeRequest, UserRole, WriteResponse,
};
use tonic::{Request, Response as Answer, Status};

use super::{Api, Services, unexpected};

type Answered<T> = Result<Answer<T>, Status>;

#[tonic::async_trait]
impl AccessService for Services {
    async fn grant(&self, request: Request<GrantRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::grant(request.into_inner())).await.map(Answer::new)
    }

    async fn revoke(&self, request: Request<RevokeRequest>) -> Answered<WriteResponse> {
        let api = self.api(&request);
        api.write(Change::revoke(request.into_inner())).await.map(Answer::new)
    }

    async fn log_in(&self, request: Request<LogInRequest>) -> Answered<LogInResponse> {
        let api = self.api(&request);
        let request = request.into_inner();
        let own = key("key", &request.key).map_err(|error| bad_message(&error))?;
        api.write(Change::log_in(&request)).await?;
        let person = Api { caller: Caller::Key(own), ..api };
        let (name, role) = person.identity(Consistency::Linearizable).await?;
        let known = self.node.status().await.ok_or_else(|| status(&RequestError::NoLeader))?;
        tracing::info!(name, %role, "a person has logged in");
        Ok(Answer::new(LogInResponse {
            cluster: known.cluster.0,
            name,
            role: UserRole::from(role).into(),
            members: known.members.into_iter().map(Into::into).collect(),
        }))
    }

    #[cfg(not(madsim))]
    async fn dashboard(&self, request: Request<DashboardRequest>) -> Answered<DashboardResponse> {
        super::dashboard::link(self.api(&request), super::access::key(&request)).await.map(Answer::new)
    }

    #[cfg(madsim)]
    async fn dashboard(&self, _: Request<DashboardRequest>) -> Answered<DashboardResponse> {
        Err(Status::unimplemented("simulated connections have no HTTP"))
    }

    async fn people(&self, request: Request<PeopleRequest>) -> Answered<PeopleResponse> {
        match self.api(&request).read(Read::People, Consistency::Linearizable).await? {
            Response::People { revision, people } => Ok(Answer::new(PeopleResponse {
                revision: revision.0,
                people: people.into_iter().map(Into::into).collect(),
            })),
            other => Err(unexpected(&other)),
        }
    }

    async fn changes(&self, request: Request<ChangesRequest>) -> Answered<ChangesResponse> {
        let api = self.api(&request);
        let read = Read::Changes { max: request.into_inner().max };
        match api.read(read, Consistency::Linearizable).await? {
            Response::Changes { revision, changes } => Ok(Answer::new(ChangesResponse {
                revision: revision.0,
                changes: changes.into_iter().map(Into::into).collect(),
            })),
            other => Err(unexpected(&other)),
        }
    }
}
