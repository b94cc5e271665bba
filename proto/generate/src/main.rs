//! Generates Rust code from the `.proto` files with a pure-Rust compiler, so `protoc` is not
//! required.

mod services;
#[path = "../../sum.rs"]
mod sum;

use std::path::Path;

use prost::Message as _;

/// A `FileDescriptorSet` whose files stay encoded, because `prost_types` drops the `debug_redact`
/// option.
#[derive(prost::Message)]
struct EncodedFiles {
    #[prost(bytes = "vec", repeated, tag = "1")]
    files: Vec<Vec<u8>>,
}

/// Field number of `FileDescriptorProto.source_code_info`.
const SOURCE_CODE_INFO: u32 = 9;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("");
    let out = proto.join("src/generated");
    let mut files = std::fs::read_dir(proto.join("proto/shoal/v1"))?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<Vec<_>, _>>()?;
    files.sort();

    let descriptors = protox::compile(&files, [proto.join("proto")])?;
    std::fs::create_dir_all(&out)?;
    prost_config().out_dir(&out).compile_fds(descriptors.clone())?;

    let mut compiler = protox::Compiler::new([proto.join("proto")])?;
    compiler.include_imports(true).include_source_info(false).open_files(&files)?;
    let mut embedded = EncodedFiles::decode(&*compiler.encode_file_descriptor_set())?;
    // Reflection serves the comments. The other source locations would only enlarge the binaries.
    for (encoded, file) in embedded.files.iter_mut().zip(descriptors.file) {
        let mut info = file.source_code_info.unwrap_or_default();
        info.location.retain(|location| location.leading_comments.is_some());
        prost::encoding::message::encode(SOURCE_CODE_INFO, &info, encoded);
    }
    std::fs::write(out.join("descriptors.bin"), embedded.encode_to_vec())?;

    std::fs::write(sum::file_of(&proto), sum::sum(&proto)?)?;
    Ok(())
}

fn prost_config() -> prost_build::Config {
    let mut config = prost_build::Config::new();
    // JSON encoding looks up a message's descriptor by type name.
    config.enable_type_names();
    // Encoding must be deterministic, because managers compare stored bytes.
    config.btree_map(["."]);

    // These types have handwritten `Debug` implementations that redact secrets.
    config.skip_debug([
        "shoal.v1.RegistryAuth",
        "shoal.v1.BuildSecret",
        "shoal.v1.BackupSecrets",
        "shoal.v1.ClusterRepository",
        "shoal.v1.DnsAccount",
        "shoal.v1.SetDnsProviderRequest",
        "shoal.v1.GetBackupKeyResponse",
        "shoal.v1.RestoreClusterRequest",
        "shoal.v1.SetBackupPolicyRequest",
        "shoal.v1.SetBackupPolicyResponse",
    ]);

    config.service_generator(Box::new(services::SharedBodies::new()));
    config.bytes([
        ".shoal.v1.ArchivePart",
        ".shoal.v1.ImageArchive",
        ".shoal.v1.ReadBlobResponse",
        ".shoal.v1.ContextArchive",
        ".shoal.v1.BuildProgress.archive",
        ".shoal.v1.Assignments.shared",
        ".shoal.v1.VolumeChunk",
    ]);
    config
}
