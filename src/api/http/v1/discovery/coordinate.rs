//! `/v1/coordinate`: network coordinates of nodes.

use std::{collections::BTreeMap, sync::Arc};

use hyper::StatusCode;

use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Json, Outcome, Reply, encode},
    routing::{
        AnsweredBy, DatacenterIn, Enterprise,
        Requirement::{Nothing, Objects, ReadNamed},
        Route,
    },
};
use lictor_catalog::{
    Coordinate, NodeCoordinate, Text,
    acl::{Operation, Resource},
    fold,
    syntax::decode::{Ignored, Malformed, Object, keys},
};
use lictor_cluster::Repeat;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get("/v1/coordinate/datacenters", Nothing, |call| Box::pin(datacenters(call)))
        .rejects(Enterprise::None).answered_by(AnsweredBy::EachServer).datacenter_in(DatacenterIn::Nothing),
    Route::get("/v1/coordinate/nodes", Objects, |call| Box::pin(nodes(call))).rejects(Enterprise::Partitions),
    Route::get("/v1/coordinate/node/", ReadNamed(Resource::Node), |call| Box::pin(node(call)))
        .rejects(Enterprise::Partitions),
    Route::put("/v1/coordinate/update", Objects, Repeat::IfNotExecuted, |call| Box::pin(update(call)))
        .rejects(Enterprise::Partitions).datacenter_in(DatacenterIn::ParameterOrBody),
];

fn enabled(call: &Call) -> Result<(), HttpError> {
    match call.api.settings.load().coordinates {
        true => Ok(()),
        false => Err(HttpError::new(StatusCode::UNAUTHORIZED, "Coordinate support disabled")),
    }
}

/// Returns the coordinates of the servers of all datacenters.
async fn datacenters(call: Call) -> Outcome {
    enabled(&call)?;
    let mut datacenters = BTreeMap::<Text, BTreeMap<Text, Coordinate>>::new();
    for (name, coordinate) in call.api.agent.server_coordinates().await {
        if let Some((node, datacenter)) = name.rsplit_once('.') {
            datacenters.entry(datacenter.into()).or_default().insert(node.into(), coordinate);
        }
    }
    Ok(Reply::json(|json| {
        json.list(|json| {
            for (datacenter, servers) in datacenters {
                json.object(|json| {
                    json.key("Datacenter").text(&datacenter);
                    json.key("AreaID").text("wan");
                    json.key("Coordinates").list(|json| {
                        for (node, coordinate) in servers {
                            write(json, &NodeCoordinate { node, segment: Text::default(), coordinate });
                        }
                    });
                });
            }
        });
    }))
}

async fn nodes(call: Call) -> Outcome {
    enabled(&call)?;
    call.read(Scope::Coordinates, |view, json| {
        let wanted = view.coordinates().filter(|one| is_of_segment(&call, one));
        json.list(|json| wanted.for_each(|one| write(json, one)));
    })
    .await
}

/// Returns the coordinates of a node. If there are none, the response has status 404 and no body.
async fn node(call: Call) -> Outcome {
    enabled(&call)?;
    let key = fold(call.name("Missing node name")?);
    let mut has_coordinate = false;
    let reply = call
        .read(Scope::Coordinate(key.as_ref().into()), |view, json| {
            // This can be called several times during a wait.
            has_coordinate = false;
            json.list(|json| {
                for one in view.unfiltered().coordinates_of(&key).filter(|one| is_of_segment(&call, one)) {
                    has_coordinate = true;
                    write(json, one);
                }
            });
        })
        .await?;
    Ok(if has_coordinate {
        reply
    } else {
        Reply { status: StatusCode::NOT_FOUND, body: Body::Empty, ..reply }
    })
}

fn is_of_segment(call: &Call, one: &Arc<NodeCoordinate>) -> bool {
    call.query.all("segment").next().is_none_or(|segment| *one.segment == *segment)
}

async fn update(call: Call) -> Outcome {
    enabled(&call)?;
    let coordinate = decode(call.body()?)?;
    if !coordinate.coordinate.is_valid() {
        return Err(HttpError::failed("incompatible coordinate"));
    }
    call.check(Resource::Node, Operation::Write, &*coordinate.node)?;
    call.api.cluster.update_coordinate(coordinate);
    Ok(Reply::empty())
}

keys! {
    struct UpdateBody {
        _datacenter: String,
        node: Text,
        segment: Text,
        coord: CoordinateBody,
        _ignored: Ignored = "Token|WriteRequest",
        _enterprise: Ignored = "$enterprise",
    }

    struct CoordinateBody { vec: Vec<f64>, error: f64, adjustment: f64, height: f64 }
}

pub fn decode(body: Object) -> Result<NodeCoordinate, Malformed> {
    // This error comes before the one for an unknown key, which may be a misspelled `Coord`.
    body.get::<Ignored>("Coord")?.ok_or_else(|| Malformed::Other("Coord is missing".into()))?;
    let UpdateBody { node, segment, coord, .. } = body.decode()?;
    let CoordinateBody { vec, error, adjustment, height } = coord;
    Ok(NodeCoordinate {
        node,
        segment,
        coordinate: Coordinate { vec: vec.into(), error, adjustment, height },
    })
}

fn write(json: &mut Json, NodeCoordinate { node, segment, coordinate }: &NodeCoordinate) {
    json.object(|json| {
        json.key("Node").text(node);
        json.key("Segment").text(segment);
        encode::coordinate(json.key("Coord"), coordinate);
    });
}
