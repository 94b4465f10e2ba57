//! Compiles `proto/*.proto` to Rust without a system protoc, and generates reflection tables of the messages, their
//! fields, and each method's request and response types.

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use std::{collections::BTreeSet, env, error::Error, fmt::Write, fs, path::PathBuf};

/// Large, rarely used fields of a log entry are boxed. Every entry is decoded into the same type, which is allocated
/// and moved per entry, and the allocator is slow above 1 KiB.
const BOXED: [&str; 11] = [
    "authenticate",
    "auth_user_add",
    "auth_user_change_password",
    "auth_user_grant_role",
    "auth_user_revoke_role",
    "auth_role_grant_permission",
    "auth_role_revoke_permission",
    "cluster_member_attr_set",
    "prefix_quota",
    "standby",
    "lineage",
];

fn main() -> Result<(), Box<dyn Error>> {
    let files = [
        "rpc.proto",
        "lock.proto",
        "election.proto",
        "raft_internal.proto",
        "lease.proto",
        "diagnostics.proto",
        "health.proto",
        "reflection.proto",
        "reflection_v1alpha.proto",
        "ringd.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    for file in &descriptors.file {
        println!("cargo:rerun-if-changed={}", file.name());
    }
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(directory.join("schema.rs"), schemas(&descriptors.file)?)?;
    fs::write(directory.join("files.rs"), described_files(&descriptors.file)?)?;
    let mut config = prost_build::Config::new();
    for field in BOXED {
        config.boxed(format!(".etcdserverpb.InternalRaftRequest.{field}"));
    }
    config.bytes(["."]).out_dir(directory).compile_fds(descriptors)?;
    Ok(())
}

/// Generates the table of proto files, each with its descriptor and symbols.
fn described_files(files: &[FileDescriptorProto]) -> Result<String, Box<dyn Error>> {
    let mut out = String::from("static FILES: &[ProtoFileDescriptor] = &[\n");
    for file in files {
        let package = file.package();
        let messages = file.message_type.iter().map(|each| each.name().to_string());
        let enums = file.enum_type.iter().map(|each| each.name().to_string());
        let services = file.service.iter().flat_map(|service| {
            let methods = service.method.iter();
            let methods = methods.map(|method| format!("{}.{}", service.name(), method.name()));
            methods.chain([service.name().to_string()])
        });
        let symbols = messages.chain(enums).chain(services);
        let symbols: Vec<String> = symbols.map(|symbol| format!("{package}.{symbol}")).collect();
        let name = file.name();
        let imports = &file.dependency;
        let descriptor = FileDescriptorProto {
            source_code_info: None,
            ..file.clone()
        };
        let descriptor = descriptor.encode_to_vec();
        writeln!(
            out,
            "ProtoFileDescriptor {{ name: {name:?}, imports: &{imports:?}, \
             symbols: &{symbols:?}, descriptor: &{descriptor:?} }},"
        )?;
    }
    writeln!(out, "];")?;
    Ok(out)
}

/// Generates the tables of all messages, enums and methods.
fn schemas(files: &[FileDescriptorProto]) -> Result<String, Box<dyn Error>> {
    let mut out = String::new();
    let messages = files.iter().flat_map(|file| {
        let messages = file.message_type.iter();
        messages.map(|message| (format!(".{}.{}", file.package(), message.name()), message))
    });
    let known: BTreeSet<String> = messages.clone().map(|(name, _)| name).collect();
    for (name, message) in messages {
        message_table(&mut out, &known, &name, message)?;
        for each in &message.enum_type {
            enum_table(&mut out, &name, each)?;
        }
    }
    for file in files {
        for each in &file.enum_type {
            enum_table(&mut out, &format!(".{}", file.package()), each)?;
        }
    }
    writeln!(out, "static CALLS: &[(&str, &str, &Schema, &Schema)] = &[")?;
    for file in files {
        for service in &file.service {
            for method in &service.method {
                let request = constant(method.input_type());
                let response = constant(method.output_type());
                let package = file.package();
                let service = service.name();
                let name = method.name();
                writeln!(out, "(\"{package}.{service}\", \"{name}\", &{request}, &{response}),")?;
            }
        }
    }
    writeln!(out, "];")?;
    Ok(out)
}

fn message_table(
    out: &mut String,
    known: &BTreeSet<String>,
    name: &str,
    message: &DescriptorProto,
) -> Result<(), Box<dyn Error>> {
    assert!(
        message.field.len() <= 64,
        "{name} has too many fields for a 64-bit field set"
    );
    let mut declared: Vec<_> = message.field.iter().collect();
    declared.sort_by_key(|field| field.number());
    let mut fields = String::new();
    let mut infos = String::new();
    for field in declared {
        let number = field.number();
        let kind = field.r#type().as_str_name();
        let wire_type = wire_type(kind);
        let is_list = field.label().as_str_name() == "LABEL_REPEATED";
        let packable = wire_type != 2 && is_list;
        let child = known
            .get(field.type_name())
            .map_or("None".into(), |name| format!("Some(&{})", constant(name)));
        write!(
            fields,
            "Field {{ number: {number}, wire_type: {wire_type}, packable: {packable}, child: {child} }},"
        )?;
        let kind = match kind {
            "TYPE_ENUM" => format!("Enum({})", constant(field.type_name())),
            kind => camel_case(kind.trim_start_matches("TYPE_")),
        };
        let oneof = field.oneof_index.map(|index| {
            let oneof = message.oneof_decl[index as usize].name();
            (index, format!("{}.{oneof}", &name[1..]))
        });
        let name = field.name();
        let json_name = field.json_name();
        write!(
            infos,
            "FieldInfo {{ name: {name:?}, json_name: {json_name:?}, kind: Kind::{kind}, \
             is_list: {is_list}, oneof: {oneof:?} }},"
        )?;
    }
    let table = constant(name);
    writeln!(
        out,
        "static {table}: Schema = Schema {{ fields: &[{fields}], infos: &[{infos}] }};"
    )?;
    let path = rust_path(name);
    writeln!(
        out,
        "impl HasSchema for {path} {{ const SCHEMA: &'static Schema = &{table}; }}"
    )?;
    Ok(())
}

fn enum_table(out: &mut String, parent: &str, each: &EnumDescriptorProto) -> Result<(), Box<dyn Error>> {
    let name = constant(&format!("{parent}.{}", each.name()));
    let values = each.value.iter().map(|value| (value.number(), value.name()));
    writeln!(
        out,
        "static {name}: &[(i32, &str)] = &{:?};",
        values.collect::<Vec<_>>()
    )?;
    Ok(())
}

/// Converts a name such as `UINT64` to `Uint64`.
fn camel_case(name: &str) -> String {
    let (first, rest) = name.split_at(1);
    format!("{first}{}", rest.to_lowercase())
}

fn wire_type(name: &str) -> u8 {
    match name {
        "TYPE_STRING" | "TYPE_BYTES" | "TYPE_MESSAGE" => 2,
        "TYPE_DOUBLE" | "TYPE_FIXED64" | "TYPE_SFIXED64" => 1,
        "TYPE_FLOAT" | "TYPE_FIXED32" | "TYPE_SFIXED32" => 5,
        _ => 0,
    }
}

/// The name of a message's table: `.package.Name` as `PACKAGE_NAME`.
fn constant(name: &str) -> String {
    name[1..].replace('.', "_").to_uppercase()
}

/// The path of a message's type below `schema`'s parent.
fn rust_path(name: &str) -> String {
    let (package, message) = name[1..].rsplit_once('.').expect("a message is in a package");
    let module = match package {
        "grpc.health.v1" => "health",
        "grpc.reflection.v1" => "reflection",
        package => package,
    };
    // prost spells the abbreviation this way in the names of its types.
    let message = message.replace("KV", "Kv");
    format!("super::{module}::{message}")
}
