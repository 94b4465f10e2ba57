//! gRPC server reflection, which lets tools such as `grpcurl` discover services and messages. etcd does not have it.

use crate::core::{CallParts, Caller};
use crate::error;
use crate::leases::keep_alive::apply_backpressure;
use crate::method::Method;
use bytes::Bytes;
use prost::Message;
use ringd_grpc_server::Net;
use ringd_proto::depth::decode;
use ringd_proto::files::{self, ProtoFileDescriptor};
use ringd_proto::reflection::server_reflection_request::MessageRequest;
use ringd_proto::reflection::server_reflection_response::MessageResponse;
use ringd_proto::reflection::{
    ErrorResponse, ExtensionNumberResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionResponse, ServiceResponse,
};
use ringd_rpc::grpc::{Code, Status};
use std::collections::BTreeSet;

pub(super) fn info(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    respond(parts, net, caller, Method::Reflection, message)
}

pub(super) fn old_info(parts: &mut CallParts<'_>, net: &mut Net, caller: Caller, message: Bytes) -> Result<(), Status> {
    respond(parts, net, caller, Method::OldReflection, message)
}

/// Responds to one request of a reflection stream.
fn respond(
    parts: &mut CallParts<'_>,
    net: &mut Net,
    caller: Caller,
    method: Method,
    message: Bytes,
) -> Result<(), Status> {
    let request: ServerReflectionRequest = decode(message).map_err(|error| error::stream_status(&error.into()))?;
    let response = ServerReflectionResponse {
        valid_host: request.host.clone(),
        message_response: Some(lookup(request.message_request.as_ref())?),
        original_request: Some(request),
    };
    let length = response.encoded_len();
    let _ = caller.send_message(net, length, |out| response.encode_raw(out));
    parts.env.metrics.count_streamed(method, length);
    apply_backpressure(parts.calls, net, caller);
    Ok(())
}

fn lookup(request: Option<&MessageRequest>) -> Result<MessageResponse, Status> {
    let none = || Status::new(Code::InvalidArgument, "grpc: reflection request is empty");
    let response = match request.ok_or_else(none)? {
        MessageRequest::ListServices(_) => MessageResponse::ListServicesResponse(services()),
        MessageRequest::FileByFilename(name) => descriptors(files::by_name(name), name),
        MessageRequest::FileContainingSymbol(symbol) => descriptors(files::declaring(symbol), symbol),
        MessageRequest::FileContainingExtension(extension) => descriptors(None, &extension.containing_type),
        MessageRequest::AllExtensionNumbersOfType(name) => match files::declaring(name) {
            Some(_) => MessageResponse::AllExtensionNumbersResponse(ExtensionNumberResponse {
                base_type_name: name.clone(),
                extension_number: Vec::new(),
            }),
            None => not_found(name),
        },
    };
    Ok(response)
}

fn services() -> ListServiceResponse {
    let names: BTreeSet<&str> = Method::ALL.iter().map(|method| method.path().0).collect();
    let named = |name: &str| ServiceResponse { name: name.into() };
    ListServiceResponse {
        service: names.into_iter().map(named).collect(),
    }
}

fn descriptors(file: Option<&'static ProtoFileDescriptor>, name_or_symbol: &str) -> MessageResponse {
    let Some(file) = file else {
        return not_found(name_or_symbol);
    };
    let files = file.with_imports().into_iter();
    MessageResponse::FileDescriptorResponse(FileDescriptorResponse {
        file_descriptor_proto: files.map(|file| Bytes::from_static(file.descriptor)).collect(),
    })
}

fn not_found(name_or_symbol: &str) -> MessageResponse {
    MessageResponse::ErrorResponse(ErrorResponse {
        error_code: Code::NotFound as i32,
        error_message: format!("{name_or_symbol:?} not found"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_types::FileDescriptorProto;

    fn described(request: MessageRequest) -> Vec<String> {
        let Ok(MessageResponse::FileDescriptorResponse(response)) = lookup(Some(&request)) else {
            panic!("{request:?} has no file")
        };
        let files = response.file_descriptor_proto.into_iter();
        let files = files.map(|file| FileDescriptorProto::decode(file).expect("a descriptor"));
        files.map(|file| file.name().to_string()).collect()
    }

    #[test]
    fn every_service_is_described_with_its_dependencies() {
        for service in services().service {
            let files = described(MessageRequest::FileContainingSymbol(service.name.clone()));
            for file in &files {
                let needed = FileDescriptorProto::decode(files::by_name(file).unwrap().descriptor).unwrap();
                assert!(needed.dependency.iter().all(|name| files.contains(name)), "{file}");
            }
        }
        let method = MessageRequest::FileContainingSymbol("etcdserverpb.KV.Range".into());
        let nested = MessageRequest::FileContainingSymbol("etcdserverpb.RangeRequest.SortOrder".into());
        let named = MessageRequest::FileByFilename("rpc.proto".into());
        for request in [method, nested, named] {
            assert_eq!(described(request), ["rpc.proto", "kv.proto", "auth.proto"]);
        }
    }

    #[test]
    fn unknown_names_return_not_found() {
        let requests = [
            MessageRequest::FileContainingSymbol("etcdserverpb.KVs".into()),
            MessageRequest::FileByFilename("../rpc.proto".into()),
            MessageRequest::AllExtensionNumbersOfType("etcdserverpb.None".into()),
        ];
        for request in requests {
            let response = lookup(Some(&request));
            assert!(
                matches!(&response, Ok(MessageResponse::ErrorResponse(error)) if error.error_code == 5),
                "{response:?}"
            );
        }
        assert_eq!(lookup(None).unwrap_err().code, Code::InvalidArgument);
    }
}
