//! The table of routes. The server's router comes only from [`Routes`], so no route lacks a permission and a cost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header;
use axum::http::request::Parts;
use axum::middleware::map_request_with_state;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures_util::StreamExt;
use stoa_protocol::access::Role;
use stoa_protocol::cost::Cost;
use stoa_protocol::{ErrorBody, ErrorCode};
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::http::api::lookup::NamePath;
use crate::http::auth::ApiCaller;
use crate::http::context::RequestContext;
use crate::http::extract::UrlPath;
use crate::http::problem::Problem;
use crate::http::{ServerState, rondb};

/// A body of up to this size usually arrives with the headers. Its permission is left to the handler and the nodes.
const SMALL_BODY_BYTES_MAX: u64 = 4 << 10;
/// The time to discard the body of a denied request. Otherwise the connection would close, and cost a new handshake.
const DISCARD_LIMIT: Duration = Duration::from_millis(500);

/// What a caller needs for a route. Credentials are checked before the handler starts, and the rest before a large body
/// is read. Handlers check again when they open a view or feature group, and nodes check every operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum Permission {
    /// Nothing. Credentials are ignored.
    Public,
    /// Nothing, but the handler learns whether the caller is authenticated.
    Optional,
    /// Any valid credentials. The response has only what the caller may see, or a node checks the operation.
    Authenticated,
    /// Reading the view in the path.
    ReadView,
    /// Logging answers of the view in the path, which its readers may do.
    LogView,
    /// Reading a feature of the feature group in the path.
    ReadGroup,
    /// Writing the feature group in the path.
    WriteGroup,
    /// This role in the project in the path.
    InProject(Role),
    /// Owning any project. The body says which ones the request affects.
    OwnAnyProject,
    /// A role in any project, which every read needs. The request says in a form of its own what it reads.
    InAnyProject,
}

#[derive(Clone, Copy)]
struct Policy(Permission, Cost);

/// The routes of the server.
pub(in crate::http) struct Routes(OpenApiRouter<Arc<ServerState>>);

impl Routes {
    pub fn new() -> Self {
        Self(OpenApiRouter::new())
    }

    /// Adds an operation of the OpenAPI document.
    pub fn operation(
        self,
        operation: UtoipaMethodRouter<Arc<ServerState>>,
        permission: Permission,
        cost: Cost,
    ) -> Self {
        let (schemas, paths, handler) = operation;
        Self(self.0.routes((schemas, paths, with_admission(handler, Policy(permission, cost)))))
    }

    /// Adds a route that is not in the OpenAPI document.
    pub fn route(
        self,
        path: &str,
        handler: MethodRouter<Arc<ServerState>>,
        permission: Permission,
        cost: Cost,
    ) -> Self {
        Self(self.0.route(path, with_admission(handler, Policy(permission, cost))))
    }

    /// The operations so far.
    pub fn openapi(&self) -> &OpenApi {
        self.0.get_openapi()
    }

    pub fn into_router(self) -> Router<Arc<ServerState>> {
        self.0.split_for_parts().0
    }
}

fn with_admission(handler: MethodRouter<Arc<ServerState>>, policy: Policy) -> MethodRouter<Arc<ServerState>> {
    handler.route_layer(map_request_with_state(policy, admit))
}

/// Authenticates, authorizes and charges a request.
async fn admit(State(Policy(permission, cost)): State<Policy>, request: Request) -> Result<Request, Response> {
    let (mut parts, body) = request.into_parts();
    let context = RequestContext::of(&parts.extensions).clone();
    if matches!(permission, Permission::WriteGroup | Permission::LogView) {
        context.set_may_have_written(Some(false));
    }
    if permission != Permission::Public {
        rondb::adopt_api_key(&mut parts).map_err(|response| *response)?;
        match context.authenticate(&parts.headers).await {
            Ok(()) => _ = parts.extensions.get::<MatchedPath>().map(|route| context.route.set(route.clone())),
            Err(_) if permission == Permission::Optional => {}
            Err(problem) if rondb::serves(parts.uri.path()) => return Err(rondb::unauthenticated(problem, &parts)),
            Err(problem) => return Err(context.refuse(problem)),
        }
    }
    let is_small = body.size_hint().upper().is_some_and(|bytes| bytes <= SMALL_BODY_BYTES_MAX)
        && !parts.headers.contains_key(header::CONTENT_ENCODING);
    let admitted = async {
        if !is_small {
            Box::pin(authorize(permission, &mut parts)).await?;
        }
        context.charge_route(cost).await
    };
    match admitted.await {
        Ok(()) => Ok(Request::from_parts(parts, body)),
        Err(problem) => {
            Box::pin(discard(body)).await;
            Err(context.refuse(problem))
        }
    }
}

async fn authorize(permission: Permission, parts: &mut Parts) -> Result<(), Problem> {
    if matches!(permission, Permission::Public | Permission::Optional | Permission::Authenticated) {
        return Ok(());
    }
    let caller = ApiCaller::from_request_parts(parts, &()).await?;
    let UrlPath(mut path) = UrlPath::<BTreeMap<String, String>>::from_request_parts(parts, &()).await?;
    let [project, name] = ["project", "name"].map(|parameter| path.remove(parameter).unwrap_or_default());
    let (path, state, who) = (NamePath { project, name }, caller.node().state(), &caller.who);
    let has_role = |project: &str, role| who.is_administrator() || state.catalog.role(who, project) >= Some(role);
    let lacks = |what: String| {
        let error = ErrorBody::new(ErrorCode::Forbidden, format!("{who} may not send this request; it needs {what}"));
        caller.check("Http", Err(error))
    };
    match permission {
        Permission::ReadView | Permission::LogView => caller.open_view(&path).await.map(drop),
        Permission::ReadGroup => caller.open_group(&path).await.map(drop),
        Permission::WriteGroup => caller.writable_group(&path).await.map(drop),
        Permission::InProject(role) if !has_role(&path.project, role) => {
            lacks(format!("the role {} in project {:.64}", format!("{role:?}").to_lowercase(), path.project))
        }
        Permission::OwnAnyProject
            if state.catalog.may_operate(who).is_err()
                && !state.catalog.projects().any(|project| has_role(&project.name, Role::Owner)) =>
        {
            lacks("the role owner in every project that it affects".into())
        }
        Permission::InAnyProject if !caller.has_any_role().await? => lacks("a role in a project".into()),
        _ => Ok(()),
    }
}

async fn discard(body: Body) {
    let mut body = body.into_data_stream();
    let _closes = tokio::time::timeout(DISCARD_LIMIT, async { while let Some(Ok(_)) = body.next().await {} }).await;
}
