//! The gRPC services over real sockets, linked as one program.

mod admin;
mod carried;
mod coordination;
mod garbage;
mod passage;
mod peers;
