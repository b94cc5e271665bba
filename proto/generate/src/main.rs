//! Compiles the `.proto` files with a compiler written in Rust: no `protoc` on the host.

#[path = "../../sum.rs"]
mod sum;

use std::path::Path;

use prost::Message as _;

const FILES: [&str; 12] = [
    "shoal/v1/ca.proto",
    "shoal/v1/error.proto",
    "shoal/v1/types.proto",
    "shoal/v1/store.proto",
    "shoal/v1/raft.proto",
    "shoal/v1/session.proto",
    "shoal/v1/control.proto",
    "shoal/v1/node.proto",
    "shoal/v1/blob.proto",
    "shoal/v1/build.proto",
    "shoal/v1/container.proto",
    "shoal/v1/volume.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("");
    let out = proto.join("src/generated");
    let mut descriptors = protox::compile(FILES, [proto.join("proto")])?;
    std::fs::create_dir_all(&out)?;
    // What a message is called is how its JSON is found.
    let mut config = prost_build::Config::new();
    config.enable_type_names();
    // The same message is the same bytes, wherever it is encoded: managers compare what they store.
    config.btree_map(["."]);
    // It is written by hand, without the secrets.
    config.skip_debug(["shoal.v1.RegistryLogin", "shoal.v1.BuildSecret"]);
    tonic_prost_build::configure()
        .bytes(".shoal.v1.ArchivePart")
        .bytes(".shoal.v1.ImageArchive")
        .bytes(".shoal.v1.ReadBlobResponse")
        .bytes(".shoal.v1.ContextArchive")
        .bytes(".shoal.v1.BuildProgress.archive")
        .bytes(".shoal.v1.Assignments.shared")
        .out_dir(&out)
        .compile_fds_with_config(descriptors.clone(), config)?;
    // What the API is served with does without the comments.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    std::fs::write(sum::file_of(&proto), sum::sum(&proto)?)?;
    Ok(())
}
