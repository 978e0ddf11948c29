//! Generates the code for `blixard.proto`, for tonic and for madsim's version of it. Does not need
//! protoc.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=blixard.proto");
    let descriptors = PathBuf::from(std::env::var("OUT_DIR")?).join("blixard.bin");
    let files = protox::compile(["blixard.proto"], ["."])?;
    std::fs::write(&descriptors, files.encode_to_vec())?;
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
