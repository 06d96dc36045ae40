//! Compiles `proto/` without a system protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let rooms = ["admin", "coordination", "relay", "replication", "tree"];
    let set = protox::compile(rooms.map(|room| format!("proto/{room}.proto")), ["proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(set)?;
    Ok(())
}
