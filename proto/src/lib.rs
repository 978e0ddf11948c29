//! Blixard's gRPC interface `blixard.v1`: generated types and services, and their conversions from
//! and to the types of the node.
//!
//! For programs that call a Blixard cluster. `blixard.proto` is the reference of all calls. This
//! crate opens no connections. Under `--cfg madsim`, its services are those of madsim's tonic.
//!
//! ```
//! use blixard_node::spec::{Resources, VmSpec};
//! use blixard_proto::v1;
//!
//! let resources = Some(v1::Resources { vcpus: 2, memory_mib: 512 });
//! let spec = v1::VmSpec { resources, hypervisor: "qemu".into(), ..v1::VmSpec::default() };
//! let spec = VmSpec::try_from(spec)?;
//! assert_eq!(spec.resources, Resources { vcpus: 2, memory_mib: 512 });
//! # Ok::<(), blixard_proto::convert::BadMessage>(())
//! ```

pub mod convert;
pub mod error;
pub mod shape;

/// The generated types and services of `blixard.v1`.
#[expect(clippy::allow_attributes, clippy::allow_attributes_without_reason, reason = "generated")]
pub mod v1 {
    tonic::include_proto!("blixard.v1");
}

/// The encoded descriptors of `blixard.proto`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/blixard.bin"));
