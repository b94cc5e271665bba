//! Describes the target of a call for its audit event. Viewers can read events, so a description
//! contains names but no arguments or other values.

use http::HeaderMap;
use prost::{DecodeError, Message};
use shoal_core::access::target::{nested_target, target};
use shoal_proto::v1::{
    self, build_request, copy_to_container_request, exec_stream_request, run_container_request,
};
use shoal_rpc::client::TARGET_NODE_KEY;
use shoal_rpc::method::{Method, Route, TargetField};

/// The target of a call.
#[derive(Debug, Default)]
pub(super) struct Subject {
    /// Name of the container, image, volume, service or stack, if known.
    pub(super) name: String,
    pub(super) attributes: Vec<(&'static str, String)>,
}

impl Subject {
    /// Describes a call by its first request message.
    pub(super) fn of_call(method: &Method, headers: &HeaderMap, message: &[u8]) -> Self {
        let mut subject = Self::default();
        if let Some(node) = headers.get(TARGET_NODE_KEY).and_then(|node| node.to_str().ok()) {
            subject.attributes.push(("node", node.to_owned()));
        }
        // The handler reports a malformed message.
        let _ = subject.read(method, message);
        subject
    }

    fn read(&mut self, method: &Method, message: &[u8]) -> Result<(), DecodeError> {
        self.name = Self::read_name(method, message)?;
        self.attributes.extend(Self::read_attribute(method, message)?);
        if method.name == "ExecContainer" {
            self.attributes.extend(exec_image(message)?);
        }
        Ok(())
    }

    /// Returns the name of the object that a request targets, or an empty string.
    fn read_name(method: &Method, message: &[u8]) -> Result<String, DecodeError> {
        Ok(match (method.route, method.name) {
            (Route::Container(TargetField::Header), _)
            | (_, "DeployStack" | "ImportImage" | "CreateContainer" | "CreateExec") => {
                nested_target(message)?
            }
            (Route::Container(_), _)
            | (_, "PullImage" | "PushImage" | "RemoveImage" | "CreateImageIndex" | "SaveImages")
            | (_, "ListVolumeDirectory" | "ReadVolumeFile" | "CancelOperation")
            | (_, "CreateVolume" | "RemoveVolume" | "ExportVolume" | "SyncVolume")
            | (_, "RemoveStackData") => target(message)?,
            (_, "RunContainer") => one_off_config(message)?.service_name,
            (_, "TagImage") => v1::TagImageRequest::decode(message)?.name,
            (_, "Build") => match v1::BuildRequest::decode(message)?.request {
                Some(build_request::Request::Spec(spec)) => spec.tags.join(","),
                _ => String::new(),
            },
            _ => String::new(),
        })
    }

    /// Returns the command or the path in a request, with the name of that attribute.
    fn read_attribute(
        method: &Method,
        message: &[u8],
    ) -> Result<Option<(&'static str, String)>, DecodeError> {
        Ok(match method.name {
            "ExecContainer" => match v1::ExecStreamRequest::decode(message)?.part {
                Some(exec_stream_request::Part::Header(header)) => command(&header.command),
                _ => None,
            },
            "CreateExec" => {
                v1::CreateExecRequest::decode(message)?.exec.and_then(|exec| command(&exec.command))
            }
            "RunContainer" => {
                let spec = one_off_config(message)?.spec.unwrap_or_default();
                command(&spec.command).or_else(|| command(&spec.args))
            }
            "CopyToContainer" => match v1::CopyToContainerRequest::decode(message)?.part {
                Some(copy_to_container_request::Part::Header(header)) => {
                    Some(("path", header.path))
                }
                _ => None,
            },
            "ReadVolumeFile" => {
                let path = v1::ReadVolumeFileRequest::decode(message)?.path;
                Some(("path", String::from_utf8_lossy(&path).into_owned()))
            }
            "CopyFromContainer" => {
                Some(("path", v1::CopyFromContainerRequest::decode(message)?.path))
            }
            _ => None,
        })
    }
}

/// Returns the image of an exec that runs in a debug container.
fn exec_image(message: &[u8]) -> Result<Option<(&'static str, String)>, DecodeError> {
    Ok(match v1::ExecStreamRequest::decode(message)?.part {
        Some(exec_stream_request::Part::Header(header)) if !header.image.is_empty() => {
            Some(("image", header.image))
        }
        _ => None,
    })
}

/// Returns the container that the client of a one-off command asks for.
fn one_off_config(message: &[u8]) -> Result<v1::ContainerConfig, DecodeError> {
    Ok(match v1::RunContainerRequest::decode(message)?.part {
        Some(run_container_request::Part::Header(header)) => header.config.unwrap_or_default(),
        _ => v1::ContainerConfig::default(),
    })
}

/// Returns the binary of a command. Its arguments may contain secrets.
fn command(words: &[String]) -> Option<(&'static str, String)> {
    Some(("command", words.first()?.split(' ').next()?.to_owned()))
}
