//! Tests of the limits, for every request of the API.

use std::collections::BTreeSet;

use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use shoal_proto::api::descriptor::DESCRIPTORS;
use shoal_proto::v1::{
    CreateServiceRequest, DeployStackRequest, Placement, ServiceSpec, StackService, StackSpec,
    TaskSpec,
};

use super::*;
use crate::framing::prefixed;
use crate::method::{Method, Permission};

const DEPLOY: &str = "/shoal.v1.Control/DeployStack";

fn placed(placement: Placement) -> ServiceSpec {
    let task = TaskSpec { placement: Some(placement), ..TaskSpec::default() };
    ServiceSpec { task: Some(task), ..ServiceSpec::default() }
}

fn preferences(count: usize) -> Placement {
    Placement { spread: vec!["node.role".to_owned(); count], ..Placement::default() }
}

fn deploy_request(services: usize, placement: Placement) -> Vec<u8> {
    let spec = Some(placed(placement));
    let service = StackService { name: "a".to_owned(), spec, replicas_omitted: None };
    let spec = StackSpec { services: vec![service; services], ..StackSpec::default() };
    DeployStackRequest { spec: Some(spec), ..Default::default() }.encode_to_vec()
}

fn error(path: &str, request: &[u8]) -> String {
    check(MessageType::request(path), request).unwrap_err().to_string()
}

fn wrapped(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(content.len() as u64, &mut field);
    [&field[..], content].concat()
}

#[test]
fn every_list_of_a_users_request_is_limited() {
    let mut pending = Vec::new();
    for service in DESCRIPTORS.services() {
        for rpc in service.methods() {
            let path = format!("/{}/{}", service.full_name(), rpc.name());
            let permission = Method::lookup(&path).unwrap().permission;
            if matches!(permission, Permission::Operator | Permission::LocalOperator) {
                pending.push((MessageType::request(&path), rpc.input(), Vec::new()));
            }
        }
    }

    let mut checked = BTreeSet::new();
    while let Some((kind, message, parents)) = pending.pop() {
        assert!(parents.len() < MAX_DEPTH / 2, "{} is nested deeply", message.name());
        for field in message.fields() {
            if let Some(inner) = field.kind().as_message() {
                pending.push((kind, inner.clone(), [&parents[..], &[field.number()]].concat()));
            }

            let name = format!("{}.{}", message.name(), field.name());
            if !(field.is_list() || field.is_map()) || !checked.insert(name.clone()) {
                continue;
            }
            let request = |count| {
                let list = wrapped(field.number(), &[]).repeat(count);
                parents.iter().rfold(list, |inner, number| wrapped(*number, &inner))
            };
            let limit = ListLimit::of(&name).each;
            assert!(has_lists(kind), "{name}");
            assert_eq!(check(kind, &request(limit)), Ok(()), "{name}");

            let error = check(kind, &request(limit + 1)).unwrap_err().to_string();
            let numbers = format!("has {} entries, and the limit is {limit};", limit + 1);
            assert!(error.contains(field.name()) && error.contains(&numbers), "{name}: {error}");
        }
    }

    for (name, _) in EXCEPTIONS {
        assert!(checked.contains(*name), "{name} is not a list of any request");
    }
}

#[test]
fn error_names_the_service_the_field_the_count_and_the_limit() {
    assert_eq!(
        error(DEPLOY, &deploy_request(1, preferences(6000))),
        "spec.services[a].spec.task.placement.spread (placement preferences) has 6000 entries, \
         and the limit is 16; remove some of them"
    );
}

#[test]
fn nested_lists_share_a_total() {
    let constraints = vec!["node.role==worker".to_owned(); 1000];
    let request = deploy_request(11, Placement { constraints, ..Placement::default() });
    let error = error(DEPLOY, &request);
    assert!(error.contains("Placement.constraints has 11000 entries in total"), "{error}");
}

#[test]
fn stack_cannot_grow_beyond_a_total_but_can_shrink() {
    let spec = placed(Placement { constraints: vec![String::new(); 1000], ..Placement::default() });
    for (before, after, is_valid) in
        [(9, 10, true), (10, 11, false), (12, 12, true), (12, 11, true)]
    {
        let result = check_stack_growth(&vec![&spec; before], &vec![&spec; after]);
        assert_eq!(result.is_ok(), is_valid, "{before} to {after}: {result:?}");
    }

    let empty = ServiceSpec::default();
    assert!(check_stack_growth(&[&empty; 500], &[&empty; 501]).is_err());
}

#[test]
fn values_of_a_constraint_count_as_entries() {
    let constraints = vec![format!("node.id in ({}a)", "a,".repeat(1000))];
    let request = deploy_request(1, Placement { constraints, ..Placement::default() });
    assert!(error(DEPLOY, &request).contains("has 1001 entries"));
}

#[test]
fn lists_that_the_decoder_concatenates_count_as_one() {
    let part = CreateServiceRequest { spec: Some(placed(preferences(9))), ..Default::default() };
    let request = part.encode_to_vec().repeat(2);
    assert!(error("/shoal.v1.Control/CreateService", &request).contains("has 18 entries"));
}

#[test]
fn packed_list_counts_its_elements() {
    let request = shoal_proto::v1::WatchRequest { kinds: vec![1; 1001], ..Default::default() };
    assert!(error("/shoal.v1.Control/Watch", &request.encode_to_vec()).contains("1001 entries"));
}

#[test]
fn checksums_of_all_file_groups_fit() {
    let group_checksums = shoal_proto::volume::file_image::group_checksums(std::iter::empty());
    let request =
        shoal_proto::v1::CompareVolumeFilesRequest { group_checksums, ..Default::default() };
    let kind = MessageType::request("/shoal.v1.Volumes/CompareVolumeFiles");
    assert_eq!(check(kind, &request.encode_to_vec()), Ok(()));
}

#[test]
fn nesting_is_limited() {
    let (kind, request) = (MessageType::request(DEPLOY), deploy_request(1, preferences(1)));
    assert_eq!(check_element(kind, &request, 6, &mut Totals::new()), Ok(()));
    assert_eq!(check_element(kind, &request, 5, &mut Totals::new()), Err(LimitError::Depth));
}

#[tokio::test]
async fn accepted_request_is_passed_on_unchanged() {
    let messages = [prefixed(&deploy_request(1, preferences(16))), prefixed(b"more")].concat();
    let body = Body::new(Full::new(prost::bytes::Bytes::from(messages.clone())));
    let request = check_request(Request::post(DEPLOY).body(body).unwrap()).await.unwrap();
    assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), messages);
}
