//! Generates the code for `blixard.proto`, for tonic and for madsim's version of it. Does not need
//! protoc.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;
use protox::prost_reflect::{DescriptorPool, MessageDescriptor};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=blixard.proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = out.join("blixard.bin");
    let files = protox::compile(["blixard.proto"], ["."])?;
    std::fs::write(&descriptors, files.encode_to_vec())?;
    std::fs::write(out.join("shapes.rs"), shapes(&DescriptorPool::from_file_descriptor_set(files)?))?;
    tonic_build::configure()
        .file_descriptor_set_path(&descriptors)
        .skip_protoc_run()
        .emit_rerun_if_changed(false)
        .btree_map(["."])
        .bytes([
            ".blixard.v1.PeerFrame",
            ".blixard.v1.LogsChunk",
            ".blixard.v1.ConsoleInput",
            ".blixard.v1.ConsoleOutput",
            ".blixard.v1.SshInput",
            ".blixard.v1.SshOutput",
            ".blixard.v1.ExportChunk",
            ".blixard.v1.ImportInput",
            ".blixard.v1.ImageBlock",
            ".blixard.v1.RecordChunk",
        ])
        .compile_protos(&["blixard.proto"], &["."])?;
    Ok(())
}

/// The body of `Shape::at`.
fn shapes(pool: &DescriptorPool) -> String {
    let mut lines = vec!["match path {".to_owned()];
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let (is_stream, nested) = (method.is_client_streaming(), nested(&method.input()));
            lines.push(format!("{path:?} => Shape {{ is_stream: {is_stream}, nested: {nested} }},"));
        }
    }
    lines.push("_ => Shape { is_stream: true, nested: Nested(&[]) } }".to_owned());
    lines.join("\n")
}

fn nested(message: &MessageDescriptor) -> String {
    let fields = message.fields().filter_map(|field| {
        assert!(!field.is_packed(), "`Shape` cannot count the numbers in {}", field.full_name());
        Some(format!("({}, {})", field.number(), nested(field.kind().as_message()?)))
    });
    format!("Nested(&[{}])", fields.collect::<Vec<_>>().join(", "))
}
